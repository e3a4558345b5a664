//! Gives a real archive a generated past: evenly spaced bases, and a segment with one empty entry for
//! every four seconds. It has no summary, like an archive of version 0.5.0.

use anyhow::{Context, Result};
use bytes::Bytes;
use etcd_syncer_base::etcd::pb::archivepb::Record;
use etcd_syncer_base::etcd::pb::raftpb;
use prost::Message as _;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::memory_s3::MemoryS3;
use super::subcommand::STREAM;

pub const SEGMENTS_PER_DAY: u64 = 21_600;
const SEGMENT_MILLISECONDS: u64 = 4000;

/// The archive must have one unencrypted timeline, and no running instance. Its first base must
/// have a raft index above the number of generated segments.
pub fn add_past(store: &MemoryS3, days: u64, bases: u64) -> Result<()> {
    let mut state = store.state();
    let root = format!("etcd/{STREAM}");
    let objects = format!("{root}/v1/");
    let first_of = |kind: &str| {
        let mut all = state.objects_after(&objects, &objects);
        all.find_map(|(name, content)| {
            let (timeline, fields) = name[objects.len()..].split_once(kind)?;
            let fields = fields.split(['-']).map(str::to_owned).collect();
            let timeline = timeline.to_owned();
            let content = content.clone();
            Some(RealObject { timeline, fields, content })
        })
    };
    let base = first_of("/base/").context("no base")?;
    let log = first_of("/log/").context("no segment")?;
    let timeline = &base.timeline;
    let base_index: u64 = base.fields[0].parse()?;
    let revision = &base.fields[1];
    let log_start: u64 = log.fields[0].parse()?;
    let log_time: u64 = log.fields[2].parse()?;
    let versions = log.fields[3..5].join("-");
    let checksum = |fields: &str, content: &[u8]| {
        let checksum =
            xxh3_64_with_seed(format!("{timeline}/{fields}").as_bytes(), xxh3_64(content));
        format!("{checksum:016x}")
    };
    let verdict = |checksum: &str| format!("{root}/v2/{timeline}/verdict/{checksum}_matches");
    let mut past = vec![(verdict(&base.fields[4][..16]), Bytes::new())];
    let count = days * SEGMENTS_PER_DAY;
    let start = base_index.checked_sub(count).context("the raft index is too low")?;
    for number in 0..count {
        let after = start + number;
        let time = log_time - SEGMENT_MILLISECONDS * (count - number);
        if number.is_multiple_of(count.div_ceil(bases)) {
            let kind = if number == 0 { "first" } else { "next" };
            let fields = format!("{after:016}-{revision}-{}-{kind}", time - 1);
            let checksum = checksum(&fields, &base.content);
            let name = format!("{objects}{timeline}/base/{fields}-{checksum}.db.lz4");
            past.push((name, base.content.clone()));
            past.push((verdict(&checksum), Bytes::new()));
        }
        if after < log_start {
            let content = segment(after, time);
            let fields = format!("{after:016}-{:016}-{time}-{versions}", after + 1);
            let checksum = checksum(&fields, &content);
            past.push((format!("{objects}{timeline}/log/{fields}-{checksum}.log.lz4"), content));
        }
    }
    state.objects.extend(past);
    Ok(())
}

struct RealObject {
    timeline: String,
    /// The parts of its name.
    fields: Vec<String>,
    content: Bytes,
}

/// An LZ4 frame with one uncompressed block, which takes much less time than an encoder does.
fn segment(after: u64, time: u64) -> Bytes {
    const FRAME_HEADER: [u8; 7] = [0x04, 0x22, 0x4d, 0x18, 0x60, 0x40, 0x82];
    const UNCOMPRESSED: u32 = 1 << 31;
    let record = Record {
        time,
        after,
        entries: vec![raftpb::Entry { term: 2, index: after + 1, ..raftpb::Entry::default() }],
        voters: 1,
        complete_at: time,
        ..Record::default()
    };
    let record = record.encode_to_vec();
    let checked = [&(record.len() as u64).to_be_bytes()[..], &record].concat();
    let crc = crc32c::crc32c(&checked).to_be_bytes();
    let block_header = (UNCOMPRESSED | (crc.len() + checked.len()) as u32).to_le_bytes();
    [&FRAME_HEADER[..], &block_header, &crc, &checked, &[0; 4]].concat().into()
}
