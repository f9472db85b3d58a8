//! H: bad or excessive input costs bounded memory, disk and descriptors, and gets a typed error.

/// A measured quantity and its limit.
#[derive(Clone, Copy, Debug)]
pub struct Bound<'a> {
    /// The node that was measured.
    pub node: &'a str,
    /// Description of the quantity.
    pub what: &'a str,
    /// The measured value.
    pub found: u64,
    /// The highest permitted value.
    pub most: u64,
}

/// Returns a violation for each value that exceeds its limit.
pub fn violations<'a>(bounds: impl IntoIterator<Item = Bound<'a>>) -> Vec<String> {
    let beyond = bounds.into_iter().filter(|bound| bound.found > bound.most);
    beyond
        .map(|Bound { node, what, found, most }| format!("H: {node} has {found} {what}, but the limit is {most}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_may_be_reached_but_not_exceeded() {
        let bound = |found| Bound { node: "n1", what: "connections", found, most: 4 };
        assert!(violations([bound(0), bound(4)]).is_empty());
        assert_eq!(violations([bound(5)]), ["H: n1 has 5 connections, but the limit is 4"]);
    }
}
