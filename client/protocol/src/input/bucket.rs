//! The URL of a bucket. Many slips leave a valid URL of another place, which may be in use, so they cause a warning.

use std::net::Ipv4Addr;

use super::path::has_variable;

/// The form of a URL with another server than the provider's.
pub const SERVER_FORM: &str = "s3://BUCKET/PREFIX?endpoint=https://HOST:PORT";
/// The value of a key's variable or setting that turns the encryption off.
pub const NO_KEY: &str = "none";

/// Returns a warning for each part of a URL that is probably not read as it was meant. No warning quotes an option,
/// because that may be a secret.
pub fn warnings(url: &str) -> Vec<String> {
    let Some((scheme, rest)) = url.trim().split_once("://") else { return Vec::new() };
    let (rest, fragment) = rest.split_once('#').map_or((rest, None), |(rest, fragment)| (rest, Some(fragment)));
    let (place, options) = rest.split_once('?').unwrap_or((rest, ""));
    let (host, prefix) = place.split_once('/').unwrap_or((place, ""));
    let mut warnings =
        Vec::from_iter(fragment.map(|_| "the URL ends at its #; write %23 for a # in the prefix".to_owned()));
    let (bucket, port) = host.split_once(':').map_or((host, None), |(bucket, port)| (bucket, Some(port)));
    // A password makes the URL invalid.
    if scheme.eq_ignore_ascii_case("file") || port.is_some_and(|port| port.parse::<u16>().is_err()) {
        return warnings;
    }
    if !scheme.to_ascii_lowercase().starts_with("http") && (port.is_some() || is_server(bucket)) {
        let port = port.map(|port| format!(", and the port {port} is ignored")).unwrap_or_default();
        warnings.push(format!("{bucket} is taken as the bucket's name{port}; name a server as in {SERVER_FORM}"));
    }
    if let Some((before, _)) = place.split_once('&') {
        warnings.push(format!("the & after \"{before}\" is taken literally; the first option begins with ?"));
    } else if let Some(part) = place.split('/').find(|part| *part == "~" || is_template(part)) {
        warnings.push(format!("\"{part}\" in the URL is not expanded, and is taken literally"));
    } else if prefix.contains(|letter: char| letter.is_whitespace() || "\"'\\".contains(letter)) {
        warnings.push(format!("the prefix {prefix:?} includes its spaces, quotes and backslashes"));
    }
    if options.contains('?') {
        warnings.push("the second ? in the URL is part of an option's value; separate options with &".into());
    } else if options.split('&').any(|option| option.starts_with("region=") && option.contains('/')) {
        warnings.push("the / in the URL's region begins no prefix; put the prefix before the ?".into());
    }
    let endpoint = options.split('&').find_map(|option| option.strip_prefix("endpoint=")?.split_once("://"));
    if scheme == "s3" && endpoint.is_some_and(|(_, rest)| rest.trim_end_matches('/').ends_with(&format!("/{bucket}")))
    {
        warnings.push(format!("the endpoint ends with the bucket's name, which is added again; remove /{bucket}"));
    }
    if is_template(options) {
        warnings.push("a variable in the URL's options is not expanded, and is taken literally".into());
    }
    warnings
}

fn is_server(host: &str) -> bool {
    let is_provider = [".amazonaws.com", ".googleapis.com", ".r2.cloudflarestorage.com"];
    host.parse::<Ipv4Addr>().is_ok() || host == "localhost" || is_provider.iter().any(|end| host.ends_with(end))
}

/// Finds the variables of a shell and of the usual templates.
fn is_template(text: &str) -> bool {
    has_variable(text) || text.starts_with(['$', '<']) || text.contains("{{")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slip_has_one_warning_and_no_warning_shows_a_secret() {
        for (url, words) in [
            ("s3://minio:9000/acme/prod", "minio is taken as the bucket's name, and the port 9000"),
            ("s3://s3.amazonaws.com/acme", "taken as the bucket's name;"),
            ("s3://acme/prod&token=hidden", "begins with ?"),
            ("s3://acme/shop#2", "%23"),
            ("file:///mnt/shop#2", "%23"),
            ("s3://acme/${STAGE}", "\"${STAGE}\" in the URL"),
            ("gs://acme/$stage/db", "\"$stage\" in the URL"),
            ("s3://acme/{{ stage }}", "not expanded"),
            ("s3://acme/~/db", "\"~\" in the URL"),
            ("s3://acme/prod ?region=eu", "\"prod \" includes"),
            ("s3://acme/prod?region=eu?token=hidden", "separate options with &"),
            ("s3://acme/prod?endpoint=https://host/acme/", "remove /acme"),
            ("s3://acme?region=eu/prod", "before the ?"),
            ("s3://acme/prod?region=${REGION}", "in the URL's options"),
        ] {
            let found = warnings(url);
            assert!(
                matches!(&*found, [only] if only.contains(words) && !only.contains("hidden")),
                "{url}: {found:?}"
            );
        }
    }

    #[test]
    fn ordinary_url_has_no_warning() {
        for url in [
            "s3://acme.example.com/a=b/prod~1/?region=eu&endpoint=http://127.0.0.1:9/x&allow_http=true",
            "https://s3.eu-west-1.amazonaws.com/acme/prod",
            "abfss://files@account.dfs.core.windows.net/prod",
            "s3://key:hid/den$X@acme/prod",
            "s3://acme/two%20words%26%23",
            "file:///mnt/R&D files",
        ] {
            assert_eq!(warnings(url), [""; 0], "{url}");
        }
    }
}
