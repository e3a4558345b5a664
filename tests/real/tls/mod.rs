//! Tests of TLS against real etcd. `fast/tls` has the tests that need no etcd.

mod table;
