//! A store's settings from the environment: the shared variables, then a profile, then Cairn's own variables.

use cairn_client_protocol::input::credentials::{Environment, OWN, PROFILE};
use object_store::ObjectStoreScheme;
use object_store::aws::AmazonS3ConfigKey;
use object_store::azure::AzureConfigKey;
use object_store::gcp::GoogleConfigKey;

use super::{ENDPOINTS, Setting, TRUST_SIGNED_HASH};
use crate::env::real::aws_profile;

/// The variable through which Azure's Container Apps and App Service name the source of their tokens.
const AZURE_IDENTITY: &str = "IDENTITY_ENDPOINT";
/// The settings that `object_store` does not know. `aws configure export-credentials` prints the expiry.
const OTHER_KEYS: [&str; 4] =
    ["aws_profile", "aws_config_file", "aws_shared_credentials_file", "aws_credential_expiration"];
const REGIONS: [&str; 2] = ["aws_region", "aws_default_region"];
/// The parts of an access key. The first two are required.
const KEY_PARTS: [&str; 4] =
    ["CAIRN_AWS_ACCESS_KEY_ID", "CAIRN_AWS_SECRET_ACCESS_KEY", "CAIRN_AWS_SESSION_TOKEN", "CAIRN_AWS_TOKEN"];

/// A setting, with the name under which the user knows it.
pub(super) struct Variable {
    pub(super) name: String,
    pub(super) setting: Setting,
}

/// Returns the variables for a kind of store. A later one takes precedence.
pub(super) fn read(scheme: &ObjectStoreScheme, environment: &Environment) -> Result<Vec<Variable>, String> {
    let (provider, is_known): (_, fn(&str) -> bool) = match scheme {
        ObjectStoreScheme::AmazonS3 => ("AWS_", is_aws_key),
        ObjectStoreScheme::GoogleCloudStorage => ("GOOGLE_", |key| key.parse::<GoogleConfigKey>().is_ok()),
        ObjectStoreScheme::MicrosoftAzure => ("AZURE_", |key| key.parse::<AzureConfigKey>().is_ok()),
        _ => return Ok(Vec::new()),
    };
    let identity = environment.get(AZURE_IDENTITY).filter(|_| provider == "AZURE_");
    let all = identity.map(|value| (AZURE_IDENTITY, value)).into_iter().chain(environment.of(provider));
    let variable = |(name, value): (&str, &str)| Variable {
        name: name.into(),
        setting: (name.strip_prefix(OWN).unwrap_or(name).to_lowercase(), value.into()),
    };
    let (own, mut variables): (Vec<_>, Vec<_>) = all.map(variable).partition(|it| it.name.starts_with(OWN));
    // A shared variable may belong to other software, but an own one is a typing mistake.
    if let Some(unknown) = own.iter().find(|it| !is_known(&it.setting.0)) {
        return Err(format!("the store has no setting for the variable {}", unknown.name));
    }
    if provider == "AWS_" {
        check_key(environment)?;
        overlay(&mut variables, of_profile(environment)?);
    }
    overlay(&mut variables, own);
    Ok(variables)
}

fn is_aws_key(key: &str) -> bool {
    key.parse::<AmazonS3ConfigKey>().is_ok() || OTHER_KEYS.contains(&key) || key.ends_with(TRUST_SIGNED_HASH)
}

/// Refuses an own key that is incomplete, or that competes with a profile.
fn check_key(environment: &Environment) -> Result<(), String> {
    let is_set = |name: &&str| environment.get(name).is_some();
    let Some(part) = KEY_PARTS.into_iter().find(is_set) else { return Ok(()) };
    if is_set(&PROFILE) {
        return Err(format!("{PROFILE} and {part} are both set: unset one of them"));
    }
    match KEY_PARTS.into_iter().take(2).find(|name| !is_set(name)) {
        Some(missing) => Err(format!("{part} is set, but {missing} is not")),
        None => Ok(()),
    }
}

fn of_profile(environment: &Environment) -> Result<Vec<Variable>, String> {
    let Some(profile) = environment.get(PROFILE) else { return Ok(Vec::new()) };
    let variable = |(key, value): (&str, String)| Variable {
        name: format!("{key} of the profile {profile}"),
        setting: (format!("aws_{}", key.trim_start_matches("aws_")), value),
    };
    Ok(aws_profile::read(profile, environment)?.into_iter().map(variable).collect())
}

/// Appends variables. `object_store` prefers some spellings to others, so the earlier spellings of a setting are removed.
fn overlay(variables: &mut Vec<Variable>, later: Vec<Variable>) {
    for spellings in [ENDPOINTS.as_slice(), &REGIONS] {
        let is_spelling = |it: &Variable| spellings.contains(&it.setting.0.as_str());
        if later.iter().any(is_spelling) {
            variables.retain(|it| !is_spelling(it));
        }
    }
    variables.extend(later);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the settings for the variables in a text of the form `A=1 B=2`, in that form.
    fn settings(scheme: &ObjectStoreScheme, text: &str) -> Result<String, String> {
        let pairs = text.split(' ').filter_map(|word| word.split_once('=')).map(|(k, v)| (k.into(), v.into()));
        let found = read(scheme, &Environment::new(pairs))?.into_iter();
        Ok(Vec::from_iter(found.map(|Variable { setting: (key, value), .. }| format!("{key}={value}"))).join(" "))
    }

    #[test]
    fn own_credentials_hide_all_shared_ones_and_other_settings_override_singly() {
        use ObjectStoreScheme::{AmazonS3, GoogleCloudStorage, MicrosoftAzure};
        let shared = "AWS_ACCESS_KEY_ID=p AWS_SESSION_TOKEN=p AWS_SKIP_SIGNATURE=p AWS_ROLE_ARN=p AWS_REGION=p \
                      AWS_ENDPOINT_URL_S3=p";
        for (scheme, variables, expected) in [
            (
                AmazonS3,
                format!("{shared} CAIRN_AWS_ACCESS_KEY_ID=c CAIRN_AWS_SECRET_ACCESS_KEY=c CAIRN_AWS_ENDPOINT=c"),
                "aws_region=p aws_access_key_id=c aws_endpoint=c aws_secret_access_key=c",
            ),
            (
                AmazonS3,
                "AWS_ACCESS_KEY_ID=p AWS_REGION=p CAIRN_AWS_DEFAULT_REGION=c CAIRN_AWS_PROFILE= CAIRN_AZURE_TOKEN=c".into(),
                "aws_access_key_id=p aws_default_region=c",
            ),
            (
                MicrosoftAzure,
                "AZURE_STORAGE_ACCOUNT_NAME=p AZURE_STORAGE_ACCOUNT_KEY=p AZURE_STORAGE_TOKEN=p AZURE_CLIENT_SECRET=p \
                 IDENTITY_ENDPOINT=m CAIRN_AZURE_CLIENT_ID=c"
                    .into(),
                "identity_endpoint=m azure_storage_account_name=p azure_client_id=c",
            ),
            (
                GoogleCloudStorage,
                "GOOGLE_SERVICE_ACCOUNT=p GOOGLE_BEARER_TOKEN=p CAIRN_GOOGLE_APPLICATION_CREDENTIALS=c".into(),
                "google_application_credentials=c",
            ),
        ] {
            assert_eq!(settings(&scheme, &variables).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn mistyped_incomplete_or_competing_own_variables_are_refused() {
        for (variables, words) in [
            ("CAIRN_AWS_REGOIN=c", "no setting for the variable CAIRN_AWS_REGOIN"),
            ("CAIRN_AWS_ACCESS_KEY_ID=c AWS_SECRET_ACCESS_KEY=p", "but CAIRN_AWS_SECRET_ACCESS_KEY is not"),
            ("CAIRN_AWS_SESSION_TOKEN=c", "but CAIRN_AWS_ACCESS_KEY_ID is not"),
            ("CAIRN_AWS_PROFILE=c CAIRN_AWS_ACCESS_KEY_ID=c", "both set"),
        ] {
            let why = settings(&ObjectStoreScheme::AmazonS3, variables).unwrap_err();
            assert!(why.contains(words), "{why}");
        }
    }
}
