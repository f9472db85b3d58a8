//! Fuzz target for the `.env` of a Compose project.

use cairn_client_service::env_file::value;

use crate::named;

/// Reads a variable, before and after an assignment is appended.
pub fn run(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    assert!(value(&text, "KEY").is_none_or(|found| !found.contains('\n')));
    let appended = text.replace(['\'', '\n'], "");
    assert_eq!(value(&format!("{text}\nKEY='{appended}'\n"), "KEY"), Some(appended.as_str()));
}

/// Returns a file with each form of a line.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    named([("all", "export KEY = \"a b\" # c\r\n#KEY=d\nKEYS: e".into())])
}
