//! Converts the errors of `object_store` into short messages that start with the reason.
//!
//! `object_store` keeps the type of a failed HTTP request private, so the request and the reply are taken from its
//! text. An error in any other form is passed on whole.

use std::error::Error;
use std::iter::successors;

use cairn_store::digest::Digest;

use crate::env::ObjectError;

/// Maximum length of a reason, in characters. Some stores reply with whole pages.
const REASON_CHARS_MAX: usize = 300;
/// Maximum length of the description of a request, in characters.
const REQUEST_CHARS_MAX: usize = 160;

/// Start of the text of a failed request, which continues with `METHOD URL in DURATION`.
const REQUEST: &str = "Error performing ";
/// Start of the text of an error reply, which continues with `STATUS: BODY`.
const REPLY: &str = "Server returned non-2xx status code: ";
/// Part of the text with which `rustls` refuses a reply in plain HTTP.
const NOT_TLS: &str = "InvalidContentType";

pub(super) fn failed(error: object_store::Error) -> ObjectError {
    match &error {
        object_store::Error::NotFound { .. } => ObjectError::Missing,
        _ if is_denied(&error) => ObjectError::Denied(describe(&error)),
        _ => ObjectError::Failed(describe(&error)),
    }
}

/// Converts the error of a write, where "not found" means that the bucket or directory is missing.
pub(super) fn not_written(error: object_store::Error) -> ObjectError {
    match failed(error) {
        ObjectError::Missing => ObjectError::Failed("the bucket or directory does not exist".into()),
        error => error,
    }
}

/// Whether the store has refused a request. S3 refuses an expired token or a wrong region with status 400.
pub(super) fn is_refusal(error: &object_store::Error) -> bool {
    is_denied(error) || error.to_string().contains(&format!("{REPLY}400"))
}

/// Whether the store does not know a request or one of its headers. Some stores reply with status 400.
pub(super) fn is_not_implemented(error: &object_store::Error) -> bool {
    error.to_string().contains(&format!("{REPLY}501")) || has_code(error, &["NotImplemented"])
}

/// Whether the store has refused a write because it has no checksum, or one of another algorithm.
pub(super) fn is_about_checksum(error: &object_store::Error) -> bool {
    let message = element(&error.to_string(), "Message").unwrap_or_default().to_lowercase();
    has_code(error, &["MissingContentMD5"])
        || has_code(error, &["InvalidRequest"])
            && ["checksum", "content-md5"].iter().any(|word| message.contains(word))
}

fn is_denied(error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::PermissionDenied { .. } | object_store::Error::Unauthenticated { .. })
}

/// Whether the store's reply has one of these error codes.
pub(super) fn has_code(error: &object_store::Error, codes: &[&str]) -> bool {
    element(&error.to_string(), "Code").is_some_and(|code| codes.contains(&code))
}

/// Returns an error and its causes, outermost first.
pub(super) fn chain<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    successors(Some(error), |&error| error.source())
}

/// Describes an error on one line. The text omits durations and request ids, so that a lasting failure is logged
/// once.
pub(super) fn describe(error: &(dyn Error + 'static)) -> String {
    let Some((request, cause)) = chain(error).filter_map(request_and_cause).last() else {
        return shorten(&in_full(error), REASON_CHARS_MAX);
    };
    format!("{} ({})", shorten(&reason(&in_full(cause)), REASON_CHARS_MAX), shorten(&request, REQUEST_CHARS_MAX))
}

/// Splits the error of an HTTP request into the request, without its query, and the cause.
fn request_and_cause<'a>(error: &'a (dyn Error + 'static)) -> Option<(String, &'a (dyn Error + 'static))> {
    let text = error.to_string();
    let (request, _) = text.strip_prefix(REQUEST)?.split_once(" in ")?;
    Some((request.split('?').next()?.to_owned(), error.source()?))
}

/// Reduces an error reply to its status, code and message. The rest of its body may repeat the request's headers,
/// including a session token.
fn reason(cause: &str) -> String {
    if cause.contains(NOT_TLS) {
        return "the server has replied without TLS; check the endpoint's scheme and port".into();
    }
    let reply = cause.strip_prefix(REPLY).unwrap_or(cause);
    let Some(code) = element(reply, "Code") else { return reply.trim_end_matches([':', ' ']).to_owned() };
    let status = reply.split(':').next().unwrap_or_default();
    match element(reply, "Message").and_then(|message| message.lines().next()) {
        Some(message) => format!("{status}: {code}: {message}"),
        None => format!("{status}: {code}"),
    }
}

/// Returns the text of the first XML element named `name`.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    rest.split_once(&format!("</{name}>")).map(|(text, _)| text)
}

/// Formats an error with its causes, because some top-level messages say only that something failed.
fn in_full(error: &(dyn Error + 'static)) -> String {
    let causes = chain(error).skip(1).map(ToString::to_string);
    causes.fold(error.to_string(), |text, why| if text.contains(&why) { text } else { format!("{text}: {why}") })
}

/// Omits the digests from the keys in a text. Errors reach callers who have no right to the name.
fn without_digests(text: &str) -> String {
    let words = text.split('-').map(|word| if word.parse::<Digest>().is_ok() { "…" } else { word });
    words.collect::<Vec<_>>().join("-")
}

/// Puts a text on one line without digests, and omits its middle if it has more than `most` characters.
fn shorten(text: &str, most: usize) -> String {
    let text = without_digests(text).split_whitespace().collect::<Vec<_>>().join(" ");
    let length = text.chars().count();
    if length <= most {
        return text;
    }
    let first: String = text.chars().take(most / 2).collect();
    let last: String = text.chars().skip(length - most / 2).collect();
    format!("{first}… …{last}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_is_reduced_to_status_code_and_message() {
        let body = "<?xml version=\"1.0\"?>\n<Error><Code>SignatureDoesNotMatch</Code><Message>Wrong.\nTime:12</Message>\
                    <CanonicalRequest>x-amz-security-token:secret</CanonicalRequest></Error>";
        assert_eq!(reason(&format!("{REPLY}403 Forbidden: {body}")), "403 Forbidden: SignatureDoesNotMatch: Wrong.");
        assert_eq!(reason(&format!("{REPLY}400 Bad Request: <Code>Expired</Code>")), "400 Bad Request: Expired");
        assert_eq!(reason(&format!("{REPLY}403 Forbidden: ")), "403 Forbidden");
        assert_eq!(reason("connection refused"), "connection refused");
    }

    #[test]
    fn long_text_keeps_both_ends() {
        assert_eq!(shorten("one\n  two", 8), "one two");
        assert_eq!(shorten("äbcdefghijklmnö", 6), "äbc… …mnö");
    }

    #[test]
    fn key_is_quoted_without_its_digest() {
        let error = std::io::Error::other(format!("cannot open objects/07-{}-0a#1", Digest::of(b"")));
        assert_eq!(describe(&error), "cannot open objects/07-…-0a#1");
    }
}
