//! Fuzz target for the HTTP/2 frames of a kubelet.

use cairn_client_kubernetes::authority::copy_replacing;
use futures::FutureExt;

use crate::named;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Rewrites the frames in `bytes`. They must not grow, and a second pass must find whole frames with nothing to change.
pub fn run(bytes: &[u8]) {
    let input = [PREFACE, bytes].concat();
    let output = rewrite(&input);
    assert!(output.len() <= input.len());
    assert_eq!(rewrite(&output), output);
}

fn rewrite(input: &[u8]) -> Vec<u8> {
    let mut output = Vec::new();
    assert!(copy_replacing(input, &mut output).now_or_never().is_some(), "the copy ends with its input");
    output
}

/// Returns a request whose authority is a path.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    named([("path", b"\0\0\x0d\x01\x04\0\0\0\x01\x83\x86\x41\x09/csi.sock".to_vec())])
}
