//! Tests how credentials are found, that no message shows them, and the retries of a failover.

use std::io::{BufRead as _, BufReader, ErrorKind, Write as _};
use std::net::TcpListener;

use etcd_syncer_base::text::Message;
use object_store::ObjectStoreExt as _;

use super::bucket::Clients;
use super::credentials::Variables;
use super::http::Patience;
use super::location::{Api, Bucket};
use super::response::{explain, is_full};
use super::s3_credentials::CredentialsFile;
use super::service::Operation;

fn clients(pairs: &[(&str, &str)]) -> Result<Clients, Message> {
    let bucket = Bucket { name: "bucket".to_owned(), ..Bucket::default() };
    Clients::new(&bucket, "etcd".into(), &variables(pairs))
}

fn variables(pairs: &[(&str, &str)]) -> Variables {
    pairs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
}

#[test]
fn instance_metadata_is_used_only_on_request() {
    let has =
        |pair| matches!(CredentialsFile::find(&Bucket::default(), &variables(&[pair])), Ok(None));
    assert!(has(("AWS_EC2_METADATA_DISABLED", "false")));
    for name in [
        "AWS_EC2_METADATA_DISABLED",
        "AWS_ROLE_ARN",
        "AWS_WEB_IDENTITY_TOKEN_FILE",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        "AWS_SHARED_CREDENTIALS_FILE",
    ] {
        assert!(!has((name, "/dev/null")), "{name}");
    }
}

#[test]
fn a_file_takes_precedence_over_the_instance_metadata() {
    let given = variables(&[
        ("AWS_EC2_METADATA_DISABLED", "false"),
        ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
    ]);
    assert!(CredentialsFile::find(&Bucket::default(), &given).unwrap().is_some());
}

#[test]
fn a_web_identity_token_for_a_private_store_is_not_sent_to_aws() {
    let mut given = vec![
        ("AWS_WEB_IDENTITY_TOKEN_FILE", "/dev/null"),
        ("AWS_ROLE_ARN", "role"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
    ];
    assert!(clients(&given).err().unwrap().contains("AWS_ENDPOINT_URL_STS"));
    given.push(("AWS_ENDPOINT_URL_STS", "https://127.0.0.1:1"));
    assert!(clients(&given).is_ok());
}

#[test]
fn a_profile_is_read_from_a_file_as_windows_saves_it() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "\u{feff}[own]\r\n# note\r\naws_access_key_id = id\r\naws_secret_access_key=a=b\r\n\
                [default]\r\naws_access_key_id=other\r\n";
    std::fs::write(&file, text).unwrap();
    let given =
        [("AWS_SHARED_CREDENTIALS_FILE", file.path().to_str().unwrap()), ("AWS_PROFILE", "own")];
    let file = CredentialsFile::find(&Bucket::default(), &variables(&given)).unwrap();
    let found = file.unwrap().read().unwrap();
    assert_eq!([&found["AWS_ACCESS_KEY_ID"], &found["AWS_SECRET_ACCESS_KEY"]], ["id", "a=b"]);
}

#[test]
fn errors_show_no_credentials() {
    for (id, endpoint) in
        [("SECRET\n.", "http://127.0.0.1:1"), ("id", "http://a:SECRET@127.0.0.1:1")]
    {
        let given = [
            ("AWS_ACCESS_KEY_ID", id),
            ("AWS_SECRET_ACCESS_KEY", "SECRET"),
            ("AWS_ENDPOINT_URL", endpoint),
        ];
        assert!(!clients(&given).err().unwrap().contains("SECRET"));
    }
    let response = "403: <?xml?><Error><Code>ExpiredToken</Code><Token-0>SECRET</Token-0></Error>";
    assert_eq!(explain(response, &[]), "403: ExpiredToken");
    let response = "403: <Error><Code>Denied</Code><Message>Key &#39;SECRET' or ASIA1.</Message>";
    assert_eq!(
        explain(response, &["SECRET".to_owned()]),
        "403: Denied: Key '[hidden]' or [hidden]"
    );
}

fn container(credentials_file: Option<&str>, pairs: &[(&str, &str)]) -> Result<Clients, Message> {
    let container = Bucket {
        api: Api::Azure,
        name: "container".to_owned(),
        account: Some("account".to_owned()),
        endpoint: Some("http://127.0.0.1:1".to_owned()),
        credentials_file: credentials_file.map(str::to_owned),
        ..Bucket::default()
    };
    Clients::new(&container, "etcd".into(), &variables(pairs))
}

#[test]
fn the_metadata_of_azure_is_used_only_on_request() {
    let client = ("AZURE_CLIENT_ID", "client");
    let tenant = ("AZURE_TENANT_ID", "tenant");
    let token_file = ("AZURE_FEDERATED_TOKEN_FILE", "/dev/null");
    for incomplete in [
        &[][..],
        &[client, tenant],
        &[client, token_file],
        &[("AZURE_CREDENTIAL_TYPE", "auto")],
        &[("AZURE_USE_AZURE_CLI", "false")],
    ] {
        let error = container(None, incomplete).err().unwrap();
        assert!(error.contains("no credentials"), "{incomplete:?}");
    }
    assert!(container(None, &[client, tenant, token_file]).is_ok());
    assert!(container(None, &[("AZURE_CREDENTIAL_TYPE", "managed_identity")]).is_ok());
}

#[test]
fn the_credentials_file_of_a_container_replaces_inherited_secrets() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "\u{feff}# note\r\nexport AZURE_STORAGE_SAS_TOKEN=\"sv=1&sig=a%3D\"\r\n";
    std::fs::write(&file, text).unwrap();
    let inherited = [("AZURE_STORAGE_ACCOUNT_KEY", "b3RoZXI=")];
    let clients = container(file.path().to_str(), &inherited).unwrap();
    assert_eq!(clients.service.secrets(), ["sv=1&sig=a%3D"]);
}

#[test]
fn the_variables_of_az_are_named_as_unused() {
    for name in ["AZURE_STORAGE_KEY", "AZURE_STORAGE_CONNECTION_STRING"] {
        let error = container(None, &[(name, "SECRET")]).err().unwrap();
        assert!(error.contains(&format!("{name} is not used")), "{error}");
        assert!(!error.contains("SECRET"), "{error}");
    }
}

#[test]
fn the_expiry_of_a_shared_access_signature_is_read() {
    for token in [
        "sv=1&se=2026-03-01T00%3A00%3A00Z&sig=a",
        "?se=2026-03-01T00:00Z&sig=a",
        "se=2026-03-01&sig=a",
    ] {
        let clients = container(None, &[("AZURE_STORAGE_SAS_TOKEN", token)]).unwrap();
        let expiry = clients.service.expiry().unwrap();
        assert_eq!(expiry.to_string(), "2026-03-01T00:00:00.000Z");
    }
}

#[test]
fn an_invalid_secret_of_azure_is_not_shown() {
    for name in ["AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_SAS_TOKEN"] {
        for value in ["SECRET!", "SECRET\n."] {
            let error = container(None, &[(name, value)]).err().unwrap();
            assert!(!error.contains("SECRET"), "{error}");
        }
    }
}

#[test]
fn a_full_disk_is_recognised_through_the_errors_around_it() {
    let failure = |kind: ErrorKind| {
        std::io::Error::from(object_store::Error::Generic {
            store: "directory",
            source: Box::new(std::io::Error::from(kind)),
        })
    };
    assert!(is_full(&failure(ErrorKind::StorageFull)));
    assert!(!is_full(&failure(ErrorKind::PermissionDenied)));
}

#[tokio::test]
async fn a_failover_outlasts_a_short_outage() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for status in ["503 Unavailable"; 6].into_iter().chain(["404 Not Found"]) {
            let (mut socket, _) = listener.accept().unwrap();
            let mut request = BufReader::new(&socket).lines();
            assert!(request.any(|line| line.unwrap().is_empty()));
            let headers = "content-length: 0\r\nconnection: close";
            write!(socket, "HTTP/1.1 {status}\r\n{headers}\r\n\r\n").unwrap();
        }
    });
    let given = [
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_ENDPOINT_URL", endpoint.as_str()),
    ];
    let clients = clients(&given).unwrap();
    let reading = clients.request(Operation::Other, Patience::Seconds, |objects| async move {
        Ok(objects.get(&"absent".into()).await.map(drop)?)
    });
    assert_eq!(reading.await.unwrap_err().kind(), ErrorKind::NotFound);
}
