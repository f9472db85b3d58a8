//! The variables that configure an object store, for Cairn alone or also for its program.
//!
//! `AWS_REGION` is *shared*: the program inherits it. `CAIRN_AWS_REGION` is Cairn's *own*, and takes precedence.
//! Credentials are never mixed: one own credential hides all shared ones of that provider.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

/// The variable with the key file of the histories in global storage, or with the text of that file.
pub const GLOBAL_KEY_VARIABLE: &str = "CAIRN_GLOBAL_KEY";
/// The start of each own variable.
pub const OWN: &str = "CAIRN_";
/// The start of each provider's shared variables.
pub const PROVIDERS: [&str; 3] = ["AWS_", "AZURE_", "GOOGLE_"];
/// The variable that selects a profile. The shared one may be meant for the program, so it selects none.
pub const PROFILE: &str = "CAIRN_AWS_PROFILE";
const SHARED_PROFILE: &str = "AWS_PROFILE";
/// The own variables that name the files with the profiles, and their defaults in the home directory.
const PROFILE_FILES: [(&str, &str); 2] =
    [("CAIRN_AWS_CONFIG_FILE", ".aws/config"), ("CAIRN_AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials")];

/// Parts of the names of the variables that are credentials, or choose their source.
const CREDENTIAL_WORDS: [&str; 23] = [
    "ACCESS_KEY",
    "ACCOUNT_KEY",
    "AUTHORITY_",
    "CLIENT_ID",
    "CREDENTIAL",
    "FABRIC_CLUSTER",
    "FABRIC_WORKLOAD",
    "IDENTITY_",
    "IMDS",
    "MASTER_KEY",
    "METADATA_ENDPOINT",
    "MSI_",
    "OBJECT_ID",
    "PROFILE",
    "ROLE_",
    "SAS_",
    "SECRET",
    "SERVICE_ACCOUNT",
    "SKIP_SIGNATURE",
    "TENANT_ID",
    "TOKEN",
    "URL_STS",
    "USE_AZURE_CLI",
];
/// Parts of the errors of a store that refuses a request, or of a machine without a role.
const REFUSALS: [&str; 5] = ["400 Bad Request", "401 Unauthorized", "403 Forbidden", "/latest/", "credentials"];

/// The variables of a process, by name.
#[derive(Clone, Default)]
pub struct Environment(BTreeMap<String, String>);

impl Environment {
    /// Trims the values, because secrets from files often end with a line break. An empty variable counts as unset.
    pub fn new(all: impl IntoIterator<Item = (String, String)>) -> Self {
        let trimmed = all.into_iter().map(|(name, value)| (name, value.trim().to_owned()));
        Self(trimmed.filter(|(_, value)| !value.is_empty()).collect())
    }

    /// Returns the variables of this process.
    pub fn current() -> Self {
        Self::new(current())
    }

    /// Returns the value of a variable.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns the variables that apply to one of the [`PROVIDERS`], the shared ones first.
    pub fn of(&self, provider: &str) -> Vec<(&str, &str)> {
        let has_own_credentials = self.has_own_credentials(provider);
        let shared = self.starting(provider).filter(|(name, _)| !(has_own_credentials && is_credential(name)));
        shared.chain(self.starting(&format!("{OWN}{provider}"))).collect()
    }

    /// Returns the configuration file and the credentials file for [`PROFILE`], each with the own variable that names it.
    /// A file is omitted if it needs the home directory, and that is unknown.
    pub fn profile_files(&self) -> Vec<(&'static str, PathBuf)> {
        let file = |(variable, default): (&'static str, &str)| {
            let named = self.get(variable).or_else(|| self.get(variable.strip_prefix(OWN)?));
            let home = || self.get("HOME").map(PathBuf::from).or_else(std::env::home_dir);
            let named = named.map(|path| super::path::expand(path.into()));
            Some((variable, named.or_else(|| Some(home()?.join(default)))?))
        };
        PROFILE_FILES.into_iter().filter_map(file).collect()
    }

    /// Returns a remark if `AWS_PROFILE` is set, and Cairn has no credentials of its own.
    pub fn ignored_profile(&self) -> Option<String> {
        self.get(SHARED_PROFILE).filter(|_| !self.has_own_credentials("AWS_"))?;
        Some(format!("Cairn ignores {SHARED_PROFILE}: set {PROFILE} to use that profile"))
    }

    /// Adds [`Self::ignored_profile`] to the hint of an error that other credentials could prevent.
    pub fn complete_hint(&self, message: &str, hint: Option<String>) -> Option<String> {
        let texts = [message, hint.as_deref().unwrap_or_default()];
        let is_refusal = REFUSALS.iter().any(|words| texts.iter().any(|text| text.contains(words)));
        match (hint, self.ignored_profile().filter(|_| is_refusal && !message.contains("directory"))) {
            (Some(hint), Some(remark)) => Some(format!("{hint}; {remark}")),
            (hint, remark) => hint.or(remark),
        }
    }

    fn has_own_credentials(&self, provider: &str) -> bool {
        self.starting(&format!("{OWN}{provider}")).any(|(name, _)| is_credential(name))
    }

    fn starting(&self, prefix: &str) -> impl Iterator<Item = (&str, &str)> {
        let found = self.0.iter().filter(move |(name, _)| name.starts_with(prefix));
        found.map(|(name, value)| (name.as_str(), value.as_str()))
    }
}

/// Returns the variables of this process. Those that are not UTF-8 cannot be settings.
pub fn current() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

/// Returns the names of this process's variables that no program, hook or container may inherit.
pub fn withheld() -> impl Iterator<Item = OsString> {
    let is_own = |name: &str| PROVIDERS.iter().any(|provider| name.starts_with(&format!("{OWN}{provider}")));
    let names = std::env::vars_os().map(|(name, _)| name);
    names.filter(move |name| name.to_str().is_some_and(|name| name == GLOBAL_KEY_VARIABLE || is_own(name)))
}

fn is_credential(name: &str) -> bool {
    CREDENTIAL_WORDS.iter().any(|word| name.contains(word)) && !name.ends_with("SHARED_CREDENTIALS_FILE")
}
