//! The build script of `src/base`. Generates the message types from the `.proto` files without
//! calling `protoc`, and the field tables that `Schema` uses to detect unknown fields.

use std::fmt::Write as _;

/// This directory, as seen from the crate.
const PROTO: &str = "../../proto";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed={PROTO}");
    let files = protox::compile(
        [
            "raftpb/raft.proto",
            "etcd/request.proto",
            "etcd/storage.proto",
            "etcd/auth.proto",
            "etcd/lease.proto",
            "checkpoint.proto",
            "ledger.proto",
            "archive.proto",
        ],
        [PROTO],
    )?;
    let mut tables = String::new();
    let checked = ["raftpb/raft.proto", "etcd/request.proto"];
    let checked = files.file.iter().filter(|f| checked.contains(&f.name()));
    for (file, message) in checked.flat_map(|f| f.message_type.iter().map(move |m| (f, m))) {
        let table = table_name(&format!(".{}.{}", file.package(), message.name()));
        writeln!(tables, "pub static {table}: Schema = Schema(&[")?;
        for field in &message.field {
            let is_repeated = field.label().as_str_name() == "LABEL_REPEATED";
            let form = match field.r#type().as_str_name() {
                "TYPE_MESSAGE" => format!("Message(&{})", table_name(field.type_name())),
                "TYPE_STRING" => "Text".to_owned(),
                "TYPE_BYTES" => "Bytes".to_owned(),
                _ if is_repeated => "Numbers".to_owned(),
                "TYPE_UINT32" => "Uint32".to_owned(),
                "TYPE_BOOL" | "TYPE_INT32" | "TYPE_INT64" | "TYPE_UINT64" => "Number".to_owned(),
                other => return Err(format!("{}: no form for {other}", field.name()).into()),
            };
            let (number, name) = (field.number(), field.name());
            writeln!(tables, "    ({number}, {name:?}, Form::{form}),")?;
        }
        writeln!(tables, "]);")?;
    }
    let folder = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(folder.join("schema.rs"), tables)?;
    prost_build::Config::new()
        .bytes(["."])
        .extern_path(".etcdpb.RequestOp", "request_op::RequestOp")
        // These contain values and secrets, so they have hand-written `Debug` implementations.
        .skip_debug([
            ".etcdpb.PutRequest",
            ".etcdpb.Compare",
            ".etcdpb.AuthenticateRequest",
            ".etcdpb.AuthenticateResponse",
            ".etcdpb.AuthUserAddRequest",
            ".etcdpb.AuthUserChangePasswordRequest",
            ".etcdpb.StoredUser",
            ".raftpb.Entry",
            ".raftpb.Snapshot",
            ".storagepb.Record",
            ".storagepb.SnapFile",
            ".storagepb.KeyValue",
        ])
        .compile_fds(files)?;
    Ok(())
}

/// The name of a message's table: `.raftpb.Entry` is `RAFTPB_ENTRY`.
fn table_name(message: &str) -> String {
    message.trim_start_matches('.').replace('.', "_").to_uppercase()
}
