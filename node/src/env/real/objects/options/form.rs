//! Explains why a text is not the URL of a supported store. No message quotes the text, which may have a secret.

use cairn_client_protocol::input::bucket::SERVER_FORM;
use cairn_client_protocol::input::text::bare;
use object_store::ObjectStoreScheme;
use object_store::path::Path;
use url::Url;

const FORMS: &str = "write file:///DIR, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX";

pub(super) fn parse(text: &str) -> Result<Url, String> {
    Url::parse(text).map_err(|error| match error {
        _ if bare(text) != text.trim() => "the quotes are part of the URL: remove them".into(),
        url::ParseError::InvalidPort => {
            format!(
                "the bucket's name has a colon; set credentials as variables, and name a server as in {SERVER_FORM}"
            )
        }
        _ => format!("not a URL: {error}"),
    })
}

/// Returns the kind of store and the prefix of a URL without options.
pub(super) fn split(url: &Url) -> Result<(ObjectStoreScheme, Path), String> {
    match ObjectStoreScheme::parse(url) {
        Ok((ObjectStoreScheme::Http, _)) => {
            Err(format!("the URL of a server is not a supported store: write {SERVER_FORM}"))
        }
        Ok(split) => Ok(split),
        Err(_) if url.scheme() == "file" && url.has_host() => {
            Err("a file:// URL takes an absolute path, without a ~ or a variable: write file:///DIR".into())
        }
        Err(_) if url.path().contains('&') => Err("the prefix has an &: begin the first option with ?".into()),
        Err(_) if url.path().contains("//") => Err("the prefix has an empty part: is a variable unset?".into()),
        Err(_) if !url.has_host() && url.scheme() != "file" => Err(format!("the URL names no bucket: {FORMS}")),
        Err(_) if Path::from_url_path(url.path()).is_err() => {
            Err("the prefix has a control character, or a % that does not encode UTF-8".into())
        }
        Err(_) => Err(FORMS.into()),
    }
}
