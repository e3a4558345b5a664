//! Configures the S3 client from the archive's URL, AWS's usual variables and its credentials file.

use std::collections::BTreeMap;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::{Certificate, ClientOptions, RetryConfig};
use reqwest::Url;

use super::location::Bucket;

pub(super) type Variables = BTreeMap<String, String>;

/// Enough for a segment, or a part of a base, at 100 kB/s.
const SILENCE_MAX: Duration = Duration::from_secs(90);

const NO_CREDENTIALS: &str = "no credentials; hint: set AWS_ACCESS_KEY_ID and \
    AWS_SECRET_ACCESS_KEY, or append ?credentials-file=FILE to the URL; hint: to use the role of \
    an EC2 instance, set AWS_EC2_METADATA_DISABLED=false";

pub(super) fn environment() -> Variables {
    let all = std::env::vars_os().filter_map(|(name, value)| {
        Some((name.into_string().ok()?, value.to_str()?.trim().to_owned()))
    });
    all.filter(|it| !it.1.is_empty()).collect()
}

/// Sends no request.
pub(super) fn client(bucket: &Bucket, variables: &Variables) -> Result<AmazonS3, String> {
    // Fails only if the provider is installed already.
    let _is_first = rustls::crypto::ring::default_provider().install_default();
    let mut builder = AmazonS3Builder::new();
    for (name, value) in &with_credentials(bucket, variables)? {
        // object_store panics at a value that is invalid in an HTTP header.
        match name.to_ascii_lowercase().parse() {
            Ok(_) if value.contains(|c: char| !c.is_ascii() || c.is_control()) => {
                return Err(format!(
                    "{name} contains a character that is not printable ASCII"
                ));
            }
            Ok(key) => builder = builder.with_config(key, value),
            Err(_not_a_setting) => {}
        }
    }
    let inherited = [Key::S3Endpoint, Key::Endpoint].map(|key| builder.get_config_value(&key));
    let endpoint = bucket
        .endpoint
        .iter()
        .chain(inherited.iter().flatten())
        .next();
    let endpoint = endpoint.map(|it| endpoint_url(it)).transpose()?;
    if let Some(endpoint) = &endpoint {
        builder = builder.with_config(Key::S3Endpoint, endpoint.as_str().trim_end_matches('/'));
    }
    let region = builder.get_config_value(&Key::Region).unwrap_or_default();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if !region.chars().chain(bucket.name.chars()).all(is_plain) {
        return Err("the name of the bucket or the region is invalid".to_owned());
    }
    let is_http = endpoint.is_some_and(|it| it.scheme() == "http");
    let ca_file = bucket.ca_file.as_ref().or(variables.get("AWS_CA_BUNDLE"));
    let retry = RetryConfig {
        max_retries: 2,
        retry_timeout: Duration::from_secs(10),
        ..RetryConfig::default()
    };
    let builder = builder
        .with_client_options(options(is_http, ca_file)?)
        .with_retry(retry);
    let built = builder.with_bucket_name(&bucket.name).build();
    built.map_err(|error| crate::exit::with_causes(&error))
}

fn endpoint_url(text: &str) -> Result<Url, &'static str> {
    let url = Url::parse(text).ok().filter(|it| {
        let is_uri = it.as_str().parse::<hyper::Uri>().is_ok();
        is_uri && ["http", "https"].contains(&it.scheme()) && !text.contains('@')
    });
    url.ok_or("the endpoint is invalid: expected https://HOST:PORT or http://HOST:PORT")
}

fn options(is_http: bool, ca_file: Option<&String>) -> Result<ClientOptions, String> {
    // The download of a base may take any time, as long as it progresses.
    let options = ClientOptions::new()
        .with_timeout_disabled()
        .with_read_timeout(SILENCE_MAX);
    let options = options.with_allow_http(is_http);
    let options = options.with_no_system_certificates(is_http || ca_file.is_some());
    let Some(path) = ca_file else {
        return Ok(options);
    };
    let pem = std::fs::read(path).map_err(|error| format!("cannot read {path}: {error}"))?;
    let roots = Certificate::from_pem_bundle(&pem)
        .ok()
        .filter(|it| !it.is_empty());
    let roots = roots.ok_or_else(|| format!("{path} contains no valid certificate"))?;
    Ok(roots
        .into_iter()
        .fold(options, ClientOptions::with_root_certificate))
}

/// AWS's variables, with the keys of a credentials file. Without any credentials, object_store
/// would query the address of the cloud's instance metadata.
pub(super) fn with_credentials(
    bucket: &Bucket,
    variables: &Variables,
) -> Result<Variables, String> {
    let mut settings = variables.clone();
    settings.retain(|name, _| name.starts_with("AWS_"));
    settings.extend(
        bucket
            .region
            .clone()
            .map(|it| ("AWS_REGION".to_owned(), it)),
    );
    let has = |name: &str| variables.contains_key(name);
    let has_credentials = has("AWS_ACCESS_KEY_ID")
        || has("AWS_WEB_IDENTITY_TOKEN_FILE") && has("AWS_ROLE_ARN")
        || has("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
        || has("AWS_CONTAINER_CREDENTIALS_FULL_URI")
            && has("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")
        || variables
            .get("AWS_EC2_METADATA_DISABLED")
            .is_some_and(|it| it == "false");
    if has_credentials && bucket.credentials_file.is_none() {
        return Ok(settings);
    }
    let default = variables
        .get("HOME")
        .map(|home| format!("{home}/.aws/credentials"));
    let default = default.filter(|path| std::path::Path::new(path).exists());
    let path = bucket
        .credentials_file
        .as_ref()
        .or(variables.get("AWS_SHARED_CREDENTIALS_FILE"));
    let path = path.or(default.as_ref()).ok_or(NO_CREDENTIALS)?;
    let text = std::fs::read_to_string(path);
    let text = text.map_err(|error| format!("cannot read {path}: {error}"))?;
    let name = variables
        .get("AWS_PROFILE")
        .map_or("default", String::as_str);
    let keys = profile(&text, name);
    if !keys.contains_key("AWS_ACCESS_KEY_ID") || !keys.contains_key("AWS_SECRET_ACCESS_KEY") {
        return Err(format!(
            "{path} has no section [{name}] with aws_access_key_id and aws_secret_access_key"
        ));
    }
    settings.remove("AWS_SESSION_TOKEN");
    settings.extend(keys);
    Ok(settings)
}

/// One section of a credentials file, under the names of the matching variables.
fn profile(text: &str, name: &str) -> Variables {
    let (lines, header) = (
        text.trim_start_matches('\u{feff}').lines(),
        format!("[{name}]"),
    );
    let lines = lines
        .map(str::trim)
        .skip_while(|line| *line != header)
        .skip(1);
    let pairs = lines
        .take_while(|it| !it.starts_with('['))
        .filter_map(|it| it.split_once('='));
    let pairs = pairs.map(|(key, value)| (key.trim().to_uppercase(), value.trim().to_owned()));
    pairs.filter(|it| it.0.starts_with("AWS_")).collect()
}
