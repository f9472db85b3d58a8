//! C: wrong bytes are never committed or served. A load returns verified bytes or an error.

use std::collections::BTreeMap;

use cairn_store::digest::Digest;
use cairn_store::name::Name;

use crate::history::{Ask, History, Reply};

/// Returns a violation for each save that committed other bytes than it sent, and for each load that returned another
/// version than requested or bytes that were never saved.
pub fn violations(history: &History) -> Vec<String> {
    let mut saved: BTreeMap<&Name, Vec<Digest>> = BTreeMap::new();
    for call in &history.calls {
        if let Ask::Save { digest, .. } = &call.ask {
            saved.entry(&call.name).or_default().push(*digest);
        }
    }
    let mut wrong = Vec::new();
    for call in &history.calls {
        let name = &call.name;
        if let (Ask::Save { digest: sent, .. }, Reply::Saved { version, digest, .. }) = (&call.ask, call.result())
            && sent != digest
        {
            wrong.push(format!("C: version {version} of {name} was sent as {sent}, but acknowledged as {digest}"));
        }
        let Reply::Loaded { version, digest, read, .. } = call.result() else { continue };
        if let Ask::Load { version: Some(wanted), .. } = &call.ask
            && wanted != version
        {
            wrong.push(format!("C: a load of version {wanted} of {name} returned version {version}"));
        }
        if digest != read {
            wrong.push(format!("C: a load of version {version} of {name} delivered {read}, but reported {digest}"));
        }
        if !saved.get(name).is_some_and(|saved| saved.contains(digest)) {
            wrong.push(format!("C: version {version} of {name} has digest {digest}, which no client saved"));
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use std::slice;

    use cairn_store::id::{RequestId, SegmentId};
    use cairn_store::segment::{Ack, Epoch, Version};
    use uuid::Uuid;

    use super::*;
    use crate::history::{Call, Moment};

    fn call(ask: Ask, reply: Reply) -> Call {
        Call {
            node: "n1".parse().unwrap(),
            request: RequestId(Uuid::nil()),
            name: "job/a".parse().unwrap(),
            ask,
            asked: Moment::default(),
            reply: Some((Moment::default(), reply)),
        }
    }

    fn save(sent: &[u8], committed: &[u8]) -> Call {
        let digest = Digest::of(sent);
        let ask = Ask::Save { digest, replicas: 1, ack: Ack::All, keep: 1, if_version: None, epoch: None };
        let (segment, version, epoch) = (SegmentId(Uuid::nil()), Version(1), Epoch(1));
        call(ask, Reply::Saved { segment, version, epoch, digest: Digest::of(committed), owner: None })
    }

    fn load(wanted: Option<u64>, reported: &[u8], read: &[u8]) -> Call {
        let ask = Ask::Load { version: wanted.map(Version), claim: false, stale: false };
        let digest = Digest::of(reported);
        let read = Digest::of(read);
        call(ask, Reply::Loaded { version: Version(1), epoch: Epoch(1), digest, read, owner: None, claimed: false })
    }

    #[test]
    fn committed_and_loaded_bytes_must_match_the_saved_ones() {
        let check = |calls: &[Call]| violations(&History { calls: calls.to_vec(), ..History::default() }).len();
        let right = save(b"right", b"right");
        assert_eq!(check(&[right.clone(), load(None, b"right", b"right"), load(Some(1), b"right", b"right")]), 0);
        assert_eq!(check(slice::from_ref(&save(b"right", b"cut"))), 1);
        assert_eq!(check(&[right.clone(), load(None, b"right", b"other")]), 1, "unverified bytes");
        assert_eq!(check(&[right.clone(), load(None, b"other", b"other")]), 1, "bytes that were never saved");
        assert_eq!(check(&[right, load(Some(2), b"right", b"right")]), 1, "the wrong version");
    }
}
