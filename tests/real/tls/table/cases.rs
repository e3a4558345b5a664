//! The certificate chains under test, each listed from root to leaf, with the expected verdicts.

use super::openssl::Trusted::{Namesake, Nothing, Position};
use super::openssl::{Link, P256, Row, bare, row};

const P384: &str = "ecparam -genkey -name secp384r1";
const P521: &str = "ecparam -genkey -name secp521r1";
const P521_PKCS8: &str = "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-521";
const ED25519: &str = "genpkey -algorithm ED25519";
const RSA: &str = "genrsa -traditional 2048";
const PSS: &str = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest";

const IS_CA: &str = "basicConstraints=critical,CA:TRUE";
const UNKNOWN_CA: &str = "--peer-trusted-ca-file";

fn ca() -> Link {
    bare().with(IS_CA)
}

fn leaf() -> Link {
    bare().with("subjectAltName=IP:127.0.0.1")
}

pub(super) fn ordinary() -> Row {
    row("ordinary", [ca(), leaf()])
}

pub(super) fn keys() -> Vec<Row> {
    let signed = |name, key, options| row(name, [ca().key(key), leaf().signed(options)]);
    let forged =
        |name, key, options| signed(name, key, options).trusting(Namesake).refused(UNKNOWN_CA);
    vec![
        row("version 1", [ca(), bare()]).no_server("127.0.0.1"),
        row("P-384", [ca().key(P384), leaf().key(P384)]),
        row("P-521 key", [ca(), leaf().key(P521)]),
        row("P-521 key in PKCS #8", [ca(), leaf().key(P521_PKCS8)]),
        row("Ed25519", [ca().key(ED25519), leaf().key(ED25519)]),
        row("RSA", [ca().key(RSA), leaf().key(RSA)]),
        signed("P-256 CA, SHA-384", P256, "-sha384"),
        signed("P-256 CA, SHA-512", P256, "-sha512"),
        signed("P-384 CA, SHA-384", P384, "-sha384"),
        signed("P-384 CA, SHA-512", P384, "-sha512"),
        signed("P-521 CA, SHA-256", P521, "-sha256"),
        signed("P-521 CA, SHA-512", P521, "-sha512"),
        signed("RSA CA, SHA-384", RSA, "-sha384"),
        signed("RSA CA, SHA-512", RSA, "-sha512"),
        signed("RSA CA, PSS", RSA, PSS),
        row("root signed with SHA-1", [ca().signed("-sha1"), leaf()]),
        signed("SHA-1", P256, "-sha1").refused("insecure"),
        signed("MD5", RSA, "-md5").refused("insecure"),
        forged("forged, P-256", P256, ""),
        forged("forged, P-256 with SHA-512", P256, "-sha512"),
        forged("forged, Ed25519", ED25519, ""),
    ]
}

pub(super) fn leaves() -> Vec<Row> {
    let with = |name, extension| row(name, [ca(), leaf().with(extension)]);
    let named = |name, names| row(name, [ca(), bare().with(names)]);
    vec![
        row("self-signed, also the CA", [leaf().with(IS_CA)]),
        row("self-signed, without CA:TRUE", [leaf()]),
        row("self-signed, unknown", [leaf().with(IS_CA)]).trusting(Namesake).refused(UNKNOWN_CA),
        row("self-signed, expired", [leaf().signed("-days -1")]).refused("expired"),
        row("expired", [ca(), leaf().signed("-days -1")]).refused("expired"),
        with("leaf with CA:TRUE", IS_CA),
        with("any usage", "extendedKeyUsage=anyExtendedKeyUsage"),
        with("clientAuth", "extendedKeyUsage=clientAuth").no_server("serverAuth"),
        with("serverAuth", "extendedKeyUsage=serverAuth").no_client("clientAuth"),
        with("unknown usage", "extendedKeyUsage=1.2.3").refused("extended key usage"),
        with("no digitalSignature", "keyUsage=critical,keyEncipherment"),
        with("critical policies", "certificatePolicies=critical,1.2.3"),
        with("unknown extension", "1.2.3=ASN1:NULL"),
        with("unknown and critical", "1.2.3=critical,ASN1:NULL").refused("extension 1.2.3"),
        named("other address", "subjectAltName=IP:127.0.0.2").no_server("127.0.0.1"),
        named("address as name", "subjectAltName=DNS:127.0.0.1").no_server("127.0.0.1"),
        named("mapped address", "subjectAltName=IP:::ffff:127.0.0.1"),
    ]
}

pub(super) fn chains() -> Vec<Row> {
    let root = |name, root| row(name, [root, leaf()]);
    let middle = |name, middle| row(name, [ca(), middle, leaf()]);
    let last_ca = || bare().with("basicConstraints=CA:TRUE,pathlen:0");
    let no_ca = || bare().with("basicConstraints=CA:FALSE");
    let for_servers = || ca().with("extendedKeyUsage=serverAuth");
    vec![
        root("unknown root", ca()).trusting(Nothing).refused(UNKNOWN_CA),
        root("leaf is trusted", ca()).trusting(Position(1)),
        root("root of version 1", bare()),
        root("root without CA:TRUE", leaf()).refused("CA:TRUE"),
        root("root with CA:FALSE", no_ca()).refused("CA:TRUE"),
        root("expired root", ca().signed("-days -1")).refused("expired"),
        root("root for servers", for_servers()).no_client("clientAuth"),
        root("root for CRLs", ca().with("keyUsage=cRLSign")).refused("keyCertSign"),
        middle("intermediate", last_ca()),
        middle("intermediate is trusted", ca()).trusting(Position(1)),
        middle("forged intermediate", ca()).trusting(Namesake).refused(UNKNOWN_CA),
        middle("signed by a leaf", leaf()).refused("CA:TRUE"),
        middle("signed by a leaf with CA:FALSE", no_ca()).refused("CA:TRUE"),
        middle("signed by a leaf of version 1", bare()).refused("CA:TRUE"),
        middle("expired intermediate", ca().signed("-days -1")).refused("expired"),
        middle("intermediate for servers", for_servers()).no_client("clientAuth"),
        middle("critical in a CA", ca().with("1.2.3=critical,ASN1:NULL")).refused("1.2.3"),
        middle("malformed usage", ca().with("2.5.29.37=ASN1:NULL")).refused("malformed"),
        row("path too long", [last_ca(), ca(), leaf()]).refused("pathlen"),
    ]
}

pub(super) fn name_constraints() -> Vec<Row> {
    let names = "subjectAltName=IP:127.0.0.1,DNS:a.Etcd.test,DNS:*.b.etcd.test,\
                 email:ops@etcd.test,URI:spiffe://c.etcd.test/member";
    let allows = |limit| row(limit, [ca(), ca().with(limit), bare().with(names)]);
    let forbids = |limit| allows(limit).refused("name constraints");
    let limited = ca().with("nameConstraints=permitted;DNS:other.test");
    vec![
        allows(
            "nameConstraints=critical,permitted;IP:127.0.0.0/255.0.0.0,permitted;DNS:etcd.test,\
             permitted;email:etcd.test,permitted;URI:.etcd.test,excluded;DNS:.a.etcd.test",
        ),
        allows("nameConstraints=permitted;RID:1.2.3"),
        allows("nameConstraints=critical,permitted;RID:1.2.3").refused("critical"),
        // A list of excluded names that contains a NULL.
        allows("2.5.29.30=DER:3004a1020500").refused("malformed"),
        forbids("nameConstraints=permitted;IP:127.1.0.0/255.255.0.0"),
        forbids("nameConstraints=permitted;IP:::/::"),
        row(
            "mapped address outside the IPv4 range",
            [
                ca(),
                ca().with("nameConstraints=permitted;IP:10.0.0.0/255.0.0.0,permitted;IP:::/::"),
                bare().with("subjectAltName=IP:::ffff:127.0.0.1"),
            ],
        )
        .refused("name constraints"),
        forbids("nameConstraints=excluded;IP:127.0.0.0/255.0.0.0"),
        forbids("nameConstraints=permitted;DNS:cd.test"),
        forbids("nameConstraints=excluded;DNS:A.etcd.test"),
        forbids("nameConstraints=excluded;DNS:x.b.etcd.test"),
        forbids("nameConstraints=permitted;email:dev@etcd.test"),
        forbids("nameConstraints=excluded;URI:c.etcd.test"),
        row("limited root", [limited, ca(), bare().with(names)]).refused("name constraints"),
    ]
}

pub(super) fn policies() -> Vec<Row> {
    const OURS: &str = "certificatePolicies=1.2.3";
    const OTHER: &str = "certificatePolicies=1.2.4";
    const ANY: &str = "certificatePolicies=2.5.29.32.0";
    let strict = || ca().with(OURS).with("policyConstraints=critical,requireExplicitPolicy:0");
    let mapping = || strict().with("policyMappings=critical,1.2.3:1.2.4");
    let no_any = strict().with("inhibitAnyPolicy=critical,0");
    let no_mapping = ca().with(OURS).with("policyConstraints=inhibitPolicyMapping:0");
    let after_one = ca().with("policyConstraints=requireExplicitPolicy:1");
    let after_two = ca().with("policyConstraints=requireExplicitPolicy:2");
    let under = |name, middle, policy| row(name, [ca(), middle, leaf().with(policy)]);
    vec![
        under("required policy", strict(), OURS),
        under("other policy", strict(), OTHER).refused("policy"),
        under("any policy", strict(), ANY),
        under("any policy, inhibited", no_any, ANY).refused("policy"),
        under("mapped policy", mapping(), OTHER),
        under("policy mapped away", mapping(), OURS).refused("policy"),
        under("required after one", after_one, OURS).refused("policy"),
        under("required after two", after_two, OURS),
        row("mapping inhibited", [ca(), no_mapping, mapping(), leaf().with(OTHER)])
            .refused("policy"),
    ]
}
