//! Configures the clients of a container in Azure Blob Storage from its URL, its credentials file
//! and the environment. IO.

use etcd_syncer_base::text::{Message, message};
use etcd_syncer_base::time::Timestamp;
use object_store::ObjectStore;
use object_store::azure::{AzureConfigKey as Key, MicrosoftAzureBuilder};
use parking_lot::Mutex;
use reqwest::Url;

use super::credentials::{CredentialsSource, Variables, check_is_printable, read_text};
use super::http::{Connector, endpoint_url};
use super::location::Bucket;
use super::service::{Form, Operation, Service, Transport};

const SECRETS: [Key; 4] = [Key::AccessKey, Key::SasKey, Key::Token, Key::ClientSecret];
/// The variables in which `az` finds its credentials.
const OF_OTHER_TOOLS: [&str; 2] = ["AZURE_STORAGE_KEY", "AZURE_STORAGE_CONNECTION_STRING"];
/// App Service and Container Apps provide a managed identity at this address.
const IDENTITY_ENDPOINT: &str = "IDENTITY_ENDPOINT";

pub(super) struct Azure {
    container: Bucket,
    transport: Transport,
    /// The settings that do not come from the credentials file.
    inherited: Variables,
    current: Mutex<Settings>,
}

struct Settings {
    /// `None` without a credentials file, or if that file was unreadable.
    file_content: Option<String>,
    builder: MicrosoftAzureBuilder,
}

impl Azure {
    pub(super) fn new(container: &Bucket, variables: &Variables) -> Result<Self, Message> {
        let mut inherited = variables.clone();
        inherited.retain(|name, _| name.starts_with("AZURE_") || name == IDENTITY_ENDPOINT);
        let file_content = read_file(container)?;
        let builder = configure(container, &inherited, file_content.as_deref())?;
        Ok(Self {
            container: container.clone(),
            transport: Transport { is_http: is_http(&builder), ca_file: container.ca_file.clone() },
            inherited,
            current: Mutex::new(Settings { file_content, builder }),
        })
    }
}

impl Service for Azure {
    fn transport(&self) -> &Transport {
        &self.transport
    }

    fn build(&self, _: &Form, connector: Connector) -> object_store::Result<Box<dyn ObjectStore>> {
        let builder = self.current.lock().builder.clone();
        let builder =
            builder.with_retry(connector.patience.retries()).with_http_connector(connector);
        Ok(Box::new(builder.build()?))
    }

    fn other_form(&self, _: Operation, _: Option<&Form>) -> Option<Form> {
        None
    }

    fn reload_credentials(&self) -> bool {
        let read = read_file(&self.container);
        let content = read.clone().unwrap_or_default();
        let mut current = self.current.lock();
        if content == current.file_content {
            return false;
        }
        current.file_content = content;
        let renewed =
            read.and_then(|text| configure(&self.container, &self.inherited, text.as_deref()));
        match renewed {
            Ok(builder) => current.builder = builder,
            Err(error) => {
                tracing::warn!("keeping the previous credentials of the archive: {error}")
            }
        }
        true
    }

    /// Azure rejects an expired SAS with the error of a wrong signature.
    fn expiry(&self) -> Option<Timestamp> {
        let token = self.current.lock().builder.get_config_value(&Key::SasKey)?;
        let url = Url::parse(&format!("sas:?{}", token.trim_start_matches('?'))).ok()?;
        let (_, end) = url.query_pairs().find(|(name, _)| name == "se")?;
        let midnight = || Timestamp::parse(&format!("{end}T00:00:00Z"));
        Timestamp::parse(&end).or_else(|_| midnight()).ok()
    }

    fn credentials_source(&self) -> CredentialsSource {
        match &self.container.credentials_file {
            Some(path) => CredentialsSource::FileInUrl(path.into()),
            None if self.secrets().is_empty() => CredentialsSource::Role,
            None => CredentialsSource::Variables,
        }
    }

    fn secrets(&self) -> Vec<String> {
        let builder = &self.current.lock().builder;
        let values = SECRETS.iter().map(|key| builder.get_config_value(key));
        values.flatten().collect()
    }
}

fn read_file(container: &Bucket) -> Result<Option<String>, Message> {
    container.credentials_file.as_deref().map(read_text).transpose()
}

/// The lines `NAME=VALUE` of a file that systemd or a shell could read too.
fn variables_in(text: &str) -> Variables {
    let lines = text.lines();
    let pairs = lines.filter_map(|line| line.trim().trim_start_matches("export ").split_once('='));
    let pairs = pairs.map(|(name, value)| (name.trim(), value.trim().trim_matches(['"', '\''])));
    pairs
        .filter(|(name, value)| name.starts_with("AZURE_") && !value.is_empty())
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// The URL takes precedence over the file, and the file over the environment.
fn configure(
    container: &Bucket,
    inherited: &Variables,
    file_content: Option<&str>,
) -> Result<MicrosoftAzureBuilder, Message> {
    let key_of = |name: &str| name.to_ascii_lowercase().parse::<Key>().ok();
    // An inherited account key would win over the file's credentials of another kind.
    let is_replaced = |name: &str| {
        file_content.is_some()
            && key_of(name)
                .is_some_and(|key| SECRETS.contains(&key) || key == Key::FederatedTokenFile)
    };
    let of_file = variables_in(file_content.unwrap_or_default());
    let kept = inherited.iter().filter(|(name, _)| !is_replaced(name));
    let mut builder = MicrosoftAzureBuilder::new();
    for (name, value) in kept.chain(&of_file) {
        if let Some(key) = key_of(name) {
            check_is_printable(name, value)?;
            builder = builder.with_config(key, value);
        }
    }
    let account = container.account.clone();
    let account = account.or_else(|| builder.get_config_value(&Key::AccountName));
    let account = account.ok_or_else(|| {
        message![
            "the storage account is missing",
            hint = "append ?account=NAME to the URL, or set AZURE_STORAGE_ACCOUNT_NAME"
        ]
    })?;
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-';
    if account.is_empty() || !account.chars().chain(container.name.chars()).all(is_plain) {
        return Err("the name of the container or the account is invalid".into());
    }
    let endpoint = container.endpoint.clone();
    if let Some(text) = endpoint.or_else(|| builder.get_config_value(&Key::Endpoint)) {
        let url = endpoint_url(&text)?;
        builder = builder.with_endpoint(url.as_str().trim_end_matches('/').to_owned());
    }
    check_has_credentials(&builder).map_err(|error| {
        let is_set = |name: &&str| inherited.contains_key(*name) || of_file.contains_key(*name);
        match OF_OTHER_TOOLS.into_iter().find(is_set) {
            Some(name) => error.with_detail(&format!(", because {name} is not used")),
            None => error,
        }
    })?;
    Ok(builder.with_allow_http(true).with_account(account).with_container_name(&container.name))
}

fn is_http(builder: &MicrosoftAzureBuilder) -> bool {
    let endpoint = builder.get_config_value(&Key::Endpoint);
    endpoint.is_some_and(|url| url.starts_with("http://"))
}

/// Without any credentials, object_store would query the address of the cloud's instance metadata.
fn check_has_credentials(builder: &MicrosoftAzureBuilder) -> Result<(), Message> {
    let value = |key| builder.get_config_value(&key);
    let has = |key| value(key).is_some();
    let has_application = has(Key::ClientId)
        && has(Key::AuthorityId)
        && (has(Key::FederatedTokenFile) || has(Key::ClientSecret));
    let is_chosen = value(Key::CredentialType).is_some_and(|kind| kind != "auto")
        || value(Key::UseAzureCli).is_some_and(|is_used| is_used == "true");
    let has_own = [Key::AccessKey, Key::SasKey, Key::Token, Key::MsiEndpoint].into_iter().any(has);
    if has_own || has_application || is_chosen {
        return Ok(());
    }
    Err(message![
        "no credentials",
        hint = "set AZURE_STORAGE_ACCOUNT_KEY or AZURE_STORAGE_SAS_TOKEN, in the environment or in \
                the file of the URL's parameter credentials-file",
        hint = "to use the identity of a virtual machine, set \
                AZURE_CREDENTIAL_TYPE=managed_identity"
    ])
}
