//! Tests the scope checks at first contact: a stream may not change its scope, or overlap with
//! another stream in the same standby.

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex, Term};
use etcd_syncer_base::text::ToMessage as _;
use etcd_syncer_fakes::fake_standby::FakeStandby;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::scope::{Prefixes, Rewrite, Scope, parse};
use etcd_syncer_replica::standby::Guard;
use etcd_syncer_replica::{Claim, Contact, ContactError, first_contact};

const PRIMARY: ClusterId = ClusterId(1);

fn scope(include: &[&str], rewrite: &[&str]) -> Scope {
    let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
    Scope::new(parse(&texts(include), &[], &texts(rewrite)).unwrap()).unwrap()
}

fn checkpoint(scope: Prefixes) -> Vec<u8> {
    let checkpoint = Checkpoint {
        member: MemberId(2).into(),
        index: RaftIndex(3),
        term: Term(1),
        writer: 7,
        batch: 1,
        ..Checkpoint::initial(PRIMARY, [0; 32], scope)
    };
    checkpoint.encode()
}

/// A standby with this checkpoint record and a ledger for stream `other`.
fn standby_of(other: &str, record: &[u8]) -> FakeStandby {
    let standby = FakeStandby::new();
    let key = reserved::checkpoint_key(other);
    standby.state().put(&key, record);
    let chunk = reserved::ledger_chunk(other, 1, 0);
    standby.state().put(&chunk, b"chunk");
    standby
}

async fn ask(standby: &FakeStandby, scope: &Scope) -> Result<Contact, ContactError> {
    let mut standby = standby.clone().scope(scope.clone());
    let claim = Claim { stream: "s", primary: PRIMARY, scope };
    first_contact(&mut standby, &claim).await
}

#[tokio::test]
async fn scope_of_an_existing_stream_cannot_change() {
    let before = scope(&["b/", "a/"], &["a/=c/"]);
    let standby = standby_of("s", &checkpoint(before.prefixes().clone()));
    let same = ask(&standby, &scope(&["a/", "b/"], &["a/=c/"])).await.unwrap();
    assert_eq!(same.guard, Guard::WrittenAt(2));
    for other in [
        Scope::all(),
        scope(&["a/"], &["a/=c/"]),
        scope(&["a/", "b/"], &[]),
        scope(&["a/", "b/"], &["a/=d/"]),
    ] {
        let error = ask(&standby, &other).await.unwrap_err();
        assert_eq!(error.to_message().id(), Some("scope-changed"), "{error}");
        let message = error.to_string();
        let found = before.prefixes().to_string();
        let expected = other.prefixes().to_string();
        for words in [found.as_str(), &expected, "another --stream"] {
            assert!(message.contains(words), "{message}");
        }
    }
    let everything = standby_of("s", &checkpoint(Prefixes::default()));
    assert!(ask(&everything, &Scope::all()).await.is_ok());
    assert!(ask(&everything, &before).await.is_err());
}

#[tokio::test]
async fn streams_in_one_standby_must_not_overlap() {
    let theirs = scope(&["a/", "b/"], &["a/=one/"]);
    for other in ["a", "s0", "z-last"] {
        let standby = standby_of(other, &checkpoint(theirs.prefixes().clone()));
        standby.state().put(b"one/1", b"theirs");
        for ours in
            [scope(&["a/"], &[]), scope(&["b/"], &["b/=two/"]), scope(&["one/"], &["one/=uno/"])]
        {
            let contact = ask(&standby, &ours).await.unwrap();
            assert_eq!(contact.guard, Guard::EmptyScope);
        }
        for (ours, shared) in [
            (Scope::all(), "b/"),
            (scope(&["b/1"], &[]), "b/1"),
            (scope(&["x/"], &["x/=one/x"]), "one/x"),
        ] {
            let error = ask(&standby, &ours).await.unwrap_err();
            let message = error.to_string();
            let remedy = format!("=STANDBY del --prefix -- -etcd-syncer-meta-/{other}/`");
            for words in [format!("stream {other:?}"), shared.to_owned(), remedy] {
                assert!(message.contains(&words), "{message} lacks {words}");
            }
        }
    }
}

#[tokio::test]
async fn undecodable_stream_is_assumed_to_overlap() {
    let invalid = Prefixes { rewrite: vec![Rewrite::default()], ..Prefixes::default() };
    for (record, words) in
        [(checkpoint(invalid), "has an invalid scope"), (b"garbage".to_vec(), "cannot be decoded")]
    {
        let standby = standby_of("other", &record);
        let error = ask(&standby, &scope(&["a/"], &[])).await.unwrap_err();
        let message = error.to_string();
        for words in [words, "stream \"other\""] {
            assert!(message.contains(words), "{message}");
        }
    }
    // Metadata keys without a checkpoint do not count as a stream.
    let standby = FakeStandby::new();
    for key in ["-etcd-syncer-meta-/", "-etcd-syncer-meta-/a", "-etcd-syncer-meta-/b/ledger/1"] {
        standby.state().put(key.as_bytes(), b"1");
    }
    standby.state().put(b"-etcd-syncer-meta-/\xff/checkpoint", b"1");
    assert!(ask(&standby, &Scope::all()).await.is_ok());
}

#[tokio::test]
async fn a_scope_must_fit_into_the_first_transaction() {
    let prefixes: Vec<String> = (10..30).map(|number| format!("{number}/")).collect();
    let prefixes: Vec<&str> = prefixes.iter().map(String::as_str).collect();
    let scope = scope(&prefixes, &[]);
    assert_eq!(scope.standby_ranges().len(), 20);
    let enough = FakeStandby::new().txn_ops(22);
    assert!(ask(&enough, &scope).await.is_ok());
    let few = FakeStandby::new().txn_ops(21);
    let message = ask(&few, &scope).await.unwrap_err().to_string();
    for words in ["20 key ranges", "at most 19", "--max-txn-ops"] {
        assert!(message.contains(words), "{message}");
    }
    // Once a checkpoint exists, the guard no longer compares the ranges, so the limit does not
    // apply.
    let key = reserved::checkpoint_key("s");
    let record = checkpoint(scope.prefixes().clone());
    few.state().put(&key, &record);
    assert!(ask(&few, &scope).await.is_ok());
}
