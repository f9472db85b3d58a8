//! The inodes that the kernel has cached, and the names under which each can be opened again. No IO.
//!
//! Programs see a node's id as its inode number, so the id equals the number below wherever that is unambiguous.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::iter::successors;
use std::path::PathBuf;

use cairn_client_cut::Inode;

/// The number by which the kernel refers to an inode.
pub(super) type Id = u64;

/// Id of the state directory, fixed by the protocol.
pub(super) const ROOT: Id = 1;
/// First id for inodes that cannot use their own number, such as those of another device.
const ASSIGNED_MIN: Id = 0xffff << 48;

/// A directory entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Name<'a> {
    pub(super) parent: Id,
    pub(super) name: &'a OsStr,
}

struct Node {
    /// `None` once the node is retired.
    inode: Option<Inode>,
    /// The kernel's look-ups, plus the known names inside this directory.
    references: u64,
    /// Hard links, with the most recently seen one last.
    names: Vec<(Id, Box<OsStr>)>,
}

/// The table of nodes. The kernel bounds it by forgetting inodes when memory is short.
pub(super) struct Nodes {
    device: u64,
    nodes: HashMap<Id, Node>,
    assigned: HashMap<Inode, Id>,
    next_assigned: Id,
    /// Nodes that were removed or retired since the last call of [`Self::take_removed`].
    removed: Vec<Id>,
}

impl Nodes {
    pub(super) fn new(root: Inode) -> Self {
        Self {
            device: root.0,
            nodes: HashMap::from([(ROOT, Node { inode: Some(root), references: 1, names: Vec::new() })]),
            assigned: HashMap::from([(root, ROOT)]),
            next_assigned: ASSIGNED_MIN,
            removed: Vec::new(),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn inode(&self, id: Id) -> Option<Inode> {
        self.nodes.get(&id)?.inode
    }

    /// Returns a name of the node. The root and deleted files have none.
    pub(super) fn name(&self, id: Id) -> Option<Name<'_>> {
        self.nodes.get(&id)?.names.last().map(|(parent, name)| Name { parent: *parent, name })
    }

    /// Returns a path of the node, relative to the root. A deleted file has none.
    pub(super) fn path(&self, id: Id) -> Option<PathBuf> {
        // Renames that bypassed the mount can leave a cycle in the table.
        let names: Vec<_> = successors(self.name(id), |name| self.name(name.parent)).take(self.count()).collect();
        let top = names.last().map_or(id, |name| name.parent);
        (top == ROOT).then(|| names.iter().rev().map(|name| name.name).collect())
    }

    pub(super) fn find(&self, inode: Inode) -> Option<Id> {
        self.id(inode).filter(|id| self.nodes.contains_key(id))
    }

    fn id(&self, inode: Inode) -> Option<Id> {
        let is_usable = inode.0 == self.device
            && (ROOT + 1..ASSIGNED_MIN).contains(&inode.1)
            && self.nodes.get(&inode.1).is_none_or(|node| node.inode.is_some());
        self.assigned.get(&inode).copied().or(is_usable.then_some(inode.1))
    }

    /// Counts one look-up by the kernel.
    pub(super) fn remember(&mut self, inode: Inode, name: Option<Name<'_>>) -> Id {
        let id = self.id(inode).unwrap_or_else(|| {
            self.next_assigned += 1;
            self.assigned.insert(inode, self.next_assigned);
            self.next_assigned
        });
        let new = || Node { inode: Some(inode), references: 0, names: Vec::with_capacity(1) };
        self.nodes.entry(id).or_insert_with(new).references += 1;
        if let Some(name) = name {
            self.add_name(id, name);
        }
        id
    }

    pub(super) fn add_name(&mut self, id: Id, name: Name<'_>) {
        if id == ROOT || !self.nodes.contains_key(&id) {
            return;
        }
        self.nodes.entry(name.parent).and_modify(|parent| parent.references += 1);
        self.remove_name(id, name);
        self.nodes.entry(id).and_modify(|node| node.names.push((name.parent, name.name.into())));
    }

    pub(super) fn remove_name(&mut self, id: Id, old: Name<'_>) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        if let Some(index) = node.names.iter().position(|(parent, name)| Name { parent: *parent, name } == old) {
            node.names.remove(index);
            self.forget(old.parent, 1);
        }
    }

    /// Drops `count` references. A node without references is removed, and releases its directories.
    pub(super) fn forget(&mut self, id: Id, count: u64) {
        let mut pending = vec![(id, count)];
        while let Some((id, count)) = pending.pop() {
            let Some(node) = self.nodes.get_mut(&id) else { continue };
            node.references = node.references.saturating_sub(count);
            if node.references == 0 && id != ROOT {
                pending.extend(node.names.iter().map(|(parent, _)| (*parent, 1)));
                self.retire(id);
                self.nodes.remove(&id);
            }
        }
    }

    /// Separates a node from its inode, which gets another id if the kernel still knows this one.
    pub(super) fn retire(&mut self, id: Id) {
        if let Some(inode) = self.nodes.get_mut(&id).and_then(|node| node.inode.take()) {
            self.assigned.remove(&inode);
            self.removed.push(id);
        }
    }

    pub(super) fn take_removed(&mut self) -> Vec<Id> {
        std::mem::take(&mut self.removed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(parent: Id, name: &str) -> Name<'_> {
        Name { parent, name: name.as_ref() }
    }

    #[test]
    fn ids_are_the_inode_numbers_unless_those_are_ambiguous() {
        let mut nodes = Nodes::new((7, 50));
        let ids = [(7, 50), (7, 60), (8, 60), (7, 1), (8, 60)].map(|inode| nodes.remember(inode, None));
        assert_eq!(ids, [ROOT, 60, ASSIGNED_MIN + 1, ASSIGNED_MIN + 2, ASSIGNED_MIN + 1]);
    }

    #[test]
    fn a_forgotten_directory_stays_while_a_hard_link_needs_it() {
        let mut nodes = Nodes::new((7, 50));
        let dir = nodes.remember((7, 60), Some(name(ROOT, "dir")));
        let file = nodes.remember((7, 70), Some(name(dir, "a")));
        nodes.remember((7, 70), Some(name(dir, "a")));
        nodes.remember((7, 70), Some(name(ROOT, "b")));
        nodes.forget(dir, 1);
        nodes.remove_name(file, name(ROOT, "b"));
        assert_eq!((nodes.name(file), nodes.name(dir)), (Some(name(dir, "a")), Some(name(ROOT, "dir"))));
        nodes.forget(file, 3);
        assert_eq!((nodes.take_removed(), nodes.count()), (vec![file, dir], 1));
    }
}
