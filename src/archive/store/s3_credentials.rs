//! Finds the credentials for an S3 bucket: in AWS's variables, or in its credentials file. IO.

use std::sync::Arc;

use etcd_syncer_base::text::{Message, message};
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use reqwest::Url;

use super::credentials::{CredentialsSource, Variables, check_is_printable, read_text};
use super::location::Bucket;

const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
const TOKEN: &str = "AWS_SESSION_TOKEN";
const WEB_IDENTITY: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";

fn no_credentials() -> Message {
    message![
        "no credentials",
        hint = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or append ?credentials-file=FILE \
                to the URL",
        hint = "to use the role of an EC2 instance, set AWS_EC2_METADATA_DISABLED=false"
    ]
}

pub(super) fn secrets(variables: &Variables) -> impl Iterator<Item = String> {
    let values = [TOKEN, SECRET_KEY, KEY_ID].into_iter().filter_map(|name| variables.get(name));
    values.filter(|value| !value.is_empty()).cloned()
}

/// Without an endpoint of its own, the token service is that of AWS, whatever the store is.
pub(super) fn check_token_destination(
    endpoint: &Url,
    variables: &Variables,
) -> Result<(), Message> {
    let has = |name: &str| variables.contains_key(name);
    let domain = endpoint.domain().unwrap_or_default();
    let is_aws = domain.trim_end_matches(".cn").ends_with(".amazonaws.com");
    if is_aws || has(KEY_ID) || !has(WEB_IDENTITY) || has("AWS_ENDPOINT_URL_STS") {
        return Ok(());
    }
    Err(message![
        "the store is not at AWS, but the web identity token would be sent there",
        hint = "set AWS_ENDPOINT_URL_STS to the service that accepts the token"
    ])
}

pub(super) fn source(file: Option<&CredentialsFile>, variables: &Variables) -> CredentialsSource {
    match file {
        Some(file) if file.is_in_url => CredentialsSource::FileInUrl(file.path.clone().into()),
        Some(file) => CredentialsSource::OwnFile(file.path.clone().into()),
        None if variables.contains_key(KEY_ID) => CredentialsSource::Variables,
        None => CredentialsSource::Role,
    }
}

/// Read for each request, because agents renew temporary keys in place.
#[derive(Clone, Debug)]
pub(super) struct CredentialsFile {
    path: String,
    is_in_url: bool,
    profile: String,
}

impl CredentialsFile {
    /// `None` if the variables provide the credentials. Fails without any credentials, because
    /// object_store would then query the address of the cloud's instance metadata.
    pub(super) fn find(bucket: &Bucket, variables: &Variables) -> Result<Option<Self>, Message> {
        let has = |name: &str| variables.contains_key(name);
        let has_credentials = has(KEY_ID)
            || has(WEB_IDENTITY) && has("AWS_ROLE_ARN")
            || has("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
            || has("AWS_CONTAINER_CREDENTIALS_FULL_URI")
                && has("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE");
        if has_credentials && bucket.credentials_file.is_none() {
            return Ok(None);
        }
        let default = variables.get("HOME").map(|home| format!("{home}/.aws/credentials"));
        let default = default.filter(|path| std::path::Path::new(path).exists());
        let path =
            bucket.credentials_file.as_ref().or(variables.get("AWS_SHARED_CREDENTIALS_FILE"));
        let profile = variables.get("AWS_PROFILE").map_or("default", String::as_str);
        let path = path.cloned().or(default);
        let metadata = variables.get("AWS_EC2_METADATA_DISABLED");
        if path.is_none() && metadata.is_some_and(|is_disabled| is_disabled == "false") {
            return Ok(None);
        }
        Ok(Some(Self {
            path: path.ok_or_else(no_credentials)?,
            is_in_url: bucket.credentials_file.is_some(),
            profile: profile.to_owned(),
        }))
    }

    pub(super) fn read(&self) -> Result<Variables, String> {
        let Self { path, profile: name, .. } = self;
        let text = read_text(path).map_err(|why| why.to_string())?;
        let keys = profile(&text, name);
        if !keys.contains_key(KEY_ID) || !keys.contains_key(SECRET_KEY) {
            return Err(format!(
                "{path} has no section [{name}] with aws_access_key_id and aws_secret_access_key"
            ));
        }
        secrets(&keys).try_for_each(|value| check_is_printable(path, &value))?;
        Ok(keys)
    }
}

#[async_trait::async_trait]
impl CredentialProvider for CredentialsFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut keys = self
            .read()
            .map_err(|why| object_store::Error::Generic { store: "S3", source: why.into() })?;
        Ok(Arc::new(AwsCredential {
            key_id: keys.remove(KEY_ID).unwrap_or_default(),
            secret_key: keys.remove(SECRET_KEY).unwrap_or_default(),
            token: keys.remove(TOKEN),
        }))
    }
}

/// One section of a credentials file, under the names of the matching variables.
fn profile(text: &str, name: &str) -> Variables {
    let header = format!("[{name}]");
    let lines = text.lines().map(str::trim).skip_while(|line| *line != header).skip(1);
    let pairs =
        lines.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once('='));
    let pairs = pairs.map(|(key, value)| (key.trim().to_uppercase(), value.trim().to_owned()));
    pairs.filter(|(name, _)| name.starts_with("AWS_")).collect()
}
