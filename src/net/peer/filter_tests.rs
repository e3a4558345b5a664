use etcd_syncer_base::etcd::pb::raftpb::Entry;
use proptest::prelude::*;
use strum::IntoEnumIterator as _;

use super::*;

const PEER: MemberId = MemberId(7);
const US: MemberId = MemberId(9);

fn received(kind: MessageKind, term: u64, index: u64) -> Message {
    Message {
        r#type: kind.number(),
        from: PEER.0,
        to: US.0,
        term,
        index,
        commit: index,
        ..Message::default()
    }
}

fn outgoing(kind: MessageKind, term: u64, index: u64) -> Message {
    Message { r#type: kind.number(), from: US.0, to: PEER.0, term, index, ..Message::default() }
}

/// A filter with durable index 50 that has seen a leader of term 3 with entries up to 100.
fn filter() -> Filter {
    let mut filter = Filter::new(US);
    filter.note_received(PEER, MessageKind::App, &received(MessageKind::App, 3, 100));
    filter.set_durable(RaftIndex(50));
    filter
}

fn check(filter: &mut Filter, message: &Message) -> Result<(), Refused> {
    filter.check(Instant::now(), PEER, message)
}

#[test]
fn nothing_is_sent_before_a_message_from_a_leader() {
    let mut filter = Filter::new(US);
    let got = check(&mut filter, &outgoing(MessageKind::HeartbeatResp, 1, 0));
    let term = Term(1);
    let highest = Term(0);
    assert_eq!(got, Err(Refused::Term { term, highest }));
}

#[test]
fn only_append_and_heartbeat_responses_are_sent() {
    for number in 0..30 {
        let mut message = outgoing(MessageKind::AppResp, 3, 0);
        message.r#type = number;
        let leaves = check(&mut filter(), &message).is_ok();
        assert_eq!(leaves, [4, 9].contains(&number), "kind {number}");
    }
}

#[test]
fn ack_is_limited_by_durable_index_and_leader_log() {
    let mut filter = filter();
    let ack = |index| outgoing(MessageKind::AppResp, 3, index);
    assert_eq!(check(&mut filter, &ack(50)), Ok(()));
    let index = RaftIndex(51);
    let durable = RaftIndex(50);
    let refused = Refused::NotDurable { index, durable };
    assert_eq!(check(&mut filter, &ack(51)), Err(refused));
    filter.set_durable(RaftIndex(1000));
    assert_eq!(check(&mut filter, &ack(100)), Ok(()));
    let index = RaftIndex(101);
    let shown = RaftIndex(100);
    assert_eq!(check(&mut filter, &ack(101)), Err(Refused::BeyondLeaderLog { index, shown }));
    // The same member can have a shorter log when it leads a later term.
    let again = received(MessageKind::App, 4, 60);
    filter.note_received(PEER, MessageKind::App, &again);
    let index = RaftIndex(100);
    let shown = RaftIndex(60);
    assert_eq!(check(&mut filter, &ack(100)), Err(Refused::BeyondLeaderLog { index, shown }));
}

#[test]
fn deferred_ack_is_kept_until_it_is_outdated() {
    let early = outgoing(MessageKind::AppResp, 3, 40);
    let refused = || {
        let mut filter = filter();
        filter.forget_log(PEER);
        assert!(check(&mut filter, &early).is_err());
        assert_eq!(filter.take_deferred_ack(PEER), None);
        filter
    };
    let shows = |term, index| received(MessageKind::App, term, index);
    let mut filter = refused();
    filter.note_received(PEER, MessageKind::App, &shows(3, 39));
    assert_eq!(filter.take_deferred_ack(PEER), None);
    filter.note_received(PEER, MessageKind::App, &shows(3, 40));
    assert_eq!(filter.take_deferred_ack(PEER), Some(early.clone()));
    assert_eq!(filter.take_deferred_ack(PEER), None);
    let forgets: [fn(&mut Filter); 3] = [
        |filter| filter.forget_log(PEER),
        |filter| filter.note_received(PEER, MessageKind::App, &received(MessageKind::App, 4, 1)),
        |filter| {
            filter.note_received(PEER, MessageKind::App, &received(MessageKind::App, 3, 40));
            let later = outgoing(MessageKind::AppResp, 3, 40);
            assert_eq!(check(filter, &later), Ok(()));
        },
    ];
    for forget in forgets {
        let mut filter = refused();
        forget(&mut filter);
        filter.note_received(PEER, MessageKind::App, &shows(4, 40));
        assert_eq!(filter.take_deferred_ack(PEER), None);
    }
}

#[test]
fn heartbeat_response_context_is_an_echo_or_empty() {
    let mut filter = filter();
    let mut beat = received(MessageKind::Heartbeat, 3, 0);
    beat.context = Bytes::from_static(b"12345678");
    filter.note_received(PEER, MessageKind::Heartbeat, &beat);
    let mut answer = outgoing(MessageKind::HeartbeatResp, 3, 0);
    assert_eq!(check(&mut filter, &answer), Ok(()));
    answer.context = Bytes::from_static(b"12345678");
    assert_eq!(check(&mut filter, &answer), Ok(()));
    for wrong in ["1", "1234567", "123456789", "12345679"] {
        answer.context = Bytes::from_static(wrong.as_bytes());
        assert_eq!(check(&mut filter, &answer), Err(Refused::Context), "{wrong}");
    }
}

#[test]
fn context_is_not_echoed_to_a_different_member() {
    let mut filter = filter();
    let mut beat = received(MessageKind::Heartbeat, 3, 0);
    beat.context = Bytes::from_static(b"12345678");
    filter.note_received(MemberId(8), MessageKind::Heartbeat, &beat);
    let mut answer = outgoing(MessageKind::HeartbeatResp, 3, 0);
    answer.context = beat.context;
    assert_eq!(check(&mut filter, &answer), Err(Refused::Context));
}

#[test]
fn identical_rejections_are_rate_limited() {
    let mut filter = filter();
    let now = Instant::now();
    let mut reject = outgoing(MessageKind::AppResp, 3, 2000);
    reject.reject = true;
    reject.reject_hint = 20;
    assert_eq!(filter.check(now, PEER, &reject), Ok(()));
    let index = RaftIndex(2000);
    let repeated = Err(Refused::RepeatedReject { index });
    assert_eq!(filter.check(now, PEER, &reject), repeated);
    let soon = now + REJECT_INTERVAL - Duration::from_millis(1);
    assert_eq!(filter.check(soon, PEER, &reject), repeated);
    assert_eq!(filter.check(now + REJECT_INTERVAL, PEER, &reject), Ok(()));
    reject.reject_hint = 21;
    assert_eq!(filter.check(now + REJECT_INTERVAL, PEER, &reject), Ok(()));
}

#[test]
fn only_the_newest_contexts_are_remembered() {
    let mut filter = filter();
    for n in 0..2 * CONTEXTS_MAX {
        let mut beat = received(MessageKind::Heartbeat, 3, 0);
        beat.context = Bytes::copy_from_slice(&(n as u64).to_le_bytes());
        filter.note_received(PEER, MessageKind::Heartbeat, &beat);
    }
    assert_eq!(filter.members[&PEER].contexts.len(), CONTEXTS_MAX);
    let mut answer = outgoing(MessageKind::HeartbeatResp, 3, 0);
    answer.context = Bytes::copy_from_slice(&(2 * CONTEXTS_MAX as u64 - 1).to_le_bytes());
    assert_eq!(check(&mut filter, &answer), Ok(()));
}

#[test]
fn only_correctly_addressed_appends_and_heartbeats_pass() {
    let wanted = |message: &Message| for_learner(message, PEER, US);
    for kind in MessageKind::iter() {
        let is_wanted = [3, 8].contains(&kind.number());
        let got = wanted(&received(kind, 3, 10));
        assert_eq!(got, is_wanted.then_some(kind));
    }
    let sound = received(MessageKind::Heartbeat, 3, 10);
    let changes: [fn(&mut Message); 3] = [|m| m.to = 1, |m| m.from = 1, |m| m.r#type = 24];
    for change in changes {
        let mut changed = sound.clone();
        change(&mut changed);
        assert_eq!(wanted(&changed), None);
    }
}

proptest! {
    /// For any input, a message that passes the filter obeys the hard rules.
    #[test]
    fn accepted_messages_obey_the_hard_rules(
        number in 0_u32..26, term in 0_u64..6, index in 0_u64..200, reject: bool,
        entries in 0_usize..3, context in proptest::collection::vec(any::<u8>(), 0..12),
        from in 8_u64..10, snapshot: bool,
    ) {
        let message = Message {
            r#type: number, from, to: PEER.0, term, index, reject,
            entries: vec![Entry { data: Bytes::from_static(b"x"), ..Entry::default() }; entries],
            context: Bytes::from(context),
            snapshot: snapshot.then(Default::default),
            ..Message::default()
        };
        if check(&mut filter(), &message).is_ok() {
            prop_assert!([4, 9].contains(&number));
            prop_assert!(term <= 3 && from == US.0 && !snapshot);
            prop_assert!(number != 4 || reject || index <= 50);
            prop_assert!(message.context.is_empty());
            prop_assert_eq!(entries, 0);
        }
    }
}
