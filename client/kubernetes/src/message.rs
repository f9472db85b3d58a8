//! The text of an error in an event or a status.

use cairn_client_terminal::report::Report;

/// Returns an error's message and hint as one line.
pub(crate) fn describe(Report { message, hint, .. }: &Report) -> String {
    hint.as_ref().map_or_else(|| message.clone(), |hint| format!("{message}; {hint}"))
}
