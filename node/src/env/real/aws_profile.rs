//! The profiles in `~/.aws/config` and `~/.aws/credentials`.
//!
//! The files resemble INI, but an indented line belongs to the setting above it, which names a service.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use cairn_client_protocol::fault::Cause;
use cairn_client_protocol::input::credentials::{Environment, PROFILE};

use super::text_file::read_text;

/// The settings of the kinds of profile that need another program or service.
const UNSUPPORTED: [&str; 8] = [
    "sso_session",
    "sso_start_url",
    "login_session",
    "credential_process",
    "role_arn",
    "source_profile",
    "credential_source",
    "web_identity_token_file",
];
const KEY: [&str; 2] = ["aws_access_key_id", "aws_secret_access_key"];
const OPTIONAL: [&str; 3] = ["aws_session_token", "region", ENDPOINT];
const ENDPOINT: &str = "endpoint_url";
const S3_ENDPOINT: &str = "s3.endpoint_url";

/// The settings of a section. A nested one has the name `SERVICE.KEY`.
type Section = BTreeMap<String, String>;

/// Returns the settings that Cairn uses, under their names in the files.
pub(crate) fn read(profile: &str, environment: &Environment) -> Result<Vec<(&'static str, String)>, String> {
    let files = environment.profile_files();
    let (mut config, mut credentials) = (String::new(), String::new());
    for (variable, file) in &files {
        let text = if variable.ends_with("CONFIG_FILE") { &mut config } else { &mut credentials };
        match read_text(file) {
            Ok(read) => *text = read,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(format!("cannot read {} for {PROFILE}: {}", file.display(), Cause(&error))),
        }
    }
    parse(profile, &config, &credentials).map_err(|why| {
        let files = Vec::from_iter(files.iter().map(|(_, file)| file.display().to_string())).join(" and ");
        format!("{PROFILE} selects the profile {profile:?} in {files}, but {why}")
    })
}

/// Returns a profile's access key, region and endpoint from the texts of both files.
///
/// # Errors
/// The profile is missing, or has no access key of its own. The message quotes no value.
pub fn parse(profile: &str, config: &str, credentials: &str) -> Result<Vec<(&'static str, String)>, String> {
    let sections = [
        section(config, &["default"]).filter(|_| profile == "default"),
        section(config, &["profile", profile]),
        section(credentials, &Vec::from_iter(profile.split_whitespace())),
    ];
    if sections.iter().all(Option::is_none) {
        return Err("it does not exist".into());
    }
    let mut settings: Section = sections.into_iter().flatten().flatten().collect();
    if let Some(kind) = UNSUPPORTED.iter().find(|key| settings.contains_key(**key)) {
        return Err(format!("it uses {kind}, which Cairn does not support: choose a profile with an access key"));
    }
    if let Some(missing) = KEY.iter().find(|key| !settings.contains_key(**key)) {
        return Err(format!("it has no {missing}"));
    }
    let services = settings.get("services").map(|name| section(config, &["services", name]));
    let services =
        services.map(|found| found.ok_or("the section that its `services` names is missing")).transpose()?;
    let endpoint = services.and_then(|mut it| it.remove(S3_ENDPOINT)).or_else(|| settings.remove(S3_ENDPOINT));
    settings.extend(endpoint.map(|endpoint| (ENDPOINT.into(), endpoint)));
    Ok(KEY.into_iter().chain(OPTIONAL).filter_map(|key| Some((key, settings.remove(key)?))).collect())
}

/// Returns the settings of all sections whose title has these words, or `None` if there is no such section.
fn section(text: &str, title: &[&str]) -> Option<Section> {
    let title = title.join(" ");
    let mut found: Option<Section> = None;
    let mut is_inside = false;
    // The last setting without a value, and its indentation.
    let mut service: Option<(String, usize)> = None;
    for line in text.lines().filter(|line| !line.trim_start().starts_with(['#', ';'])) {
        if let Some((header, _)) = line.trim_start().strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_inside = header.replace(['"', '\''], "").split_whitespace().eq(title.split_whitespace());
            found = found.or_else(|| is_inside.then(Section::new));
            service = None;
        } else if let Some((settings, (key, value))) = found.as_mut().filter(|_| is_inside).zip(line.split_once('='))
        {
            let indentation = key.len() - key.trim_start().len();
            let key = key.trim().to_lowercase();
            service.take_if(|(_, outer)| indentation <= *outer);
            // No value that Cairn uses has a space, so further words are a comment.
            match (value.split_whitespace().next().filter(|word| !word.starts_with(['#', ';'])), &service) {
                (Some(value), Some((service, _))) => drop(settings.insert(format!("{service}.{key}"), value.into())),
                (Some(value), None) => drop(settings.insert(key, value.into())),
                (None, None) => service = Some((key, indentation)),
                (None, Some(_)) => {}
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "\
[default]\nregion = first\n
[profile  backup] # nightly\nregion = eu ; Frankfurt\nsqs =\n  endpoint_url = https://queue\n  region = other
endpoint_url = https://all\naws_access_key_id = old\n
[profile split]\nendpoint_url = https://all\nservices = local\n
[services local]\ns3 =\n  endpoint_url = https://objects\n
[profile work]\nsso_session = acme\n
[profile admin]\nrole_arn = arn\n
[profile tool]\ncredential_process = /bin/tool --json\n
[profile half]\naws_access_key_id = id\n";
    const CREDENTIALS: &str = "\
[default]\naws_access_key_id=d\naws_secret_access_key=e\n
[backup]\r\n  AWS_ACCESS_KEY_ID = id\r\n  # rotated\r\n  aws_secret_access_key = a/b+c=\r\n
[split]\naws_access_key_id=s\naws_secret_access_key=t\naws_session_token=u\n
[admin]\naws_access_key_id=s\naws_secret_access_key=t\n";

    #[test]
    fn profile_combines_both_files_and_takes_only_the_endpoint_for_s3() {
        let values = |name| Vec::from_iter(parse(name, CONFIG, CREDENTIALS).unwrap().into_iter().map(|it| it.1));
        assert_eq!(values("default"), ["d", "e", "first"]);
        assert_eq!(values("backup"), ["id", "a/b+c=", "eu", "https://all"]);
        assert_eq!(values("split"), ["s", "t", "u", "https://objects"]);
    }

    #[test]
    fn unsupported_or_missing_profile_is_named() {
        for (name, words) in [
            ("work", "uses sso_session"),
            ("admin", "uses role_arn"),
            ("tool", "uses credential_process"),
            ("half", "has no aws_secret_access_key"),
            ("local", "does not exist"),
        ] {
            let why = parse(name, CONFIG, CREDENTIALS).unwrap_err();
            assert!(why.contains(words), "{name}: {why}");
        }
    }
}
