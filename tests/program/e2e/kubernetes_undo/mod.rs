//! `history`, `show` and `undo` under a real Kubernetes API server. `table` crosses workloads,
//! accidents and sources with a real controller manager, and `single_objects` has the cases that
//! need no controller.

mod case;
mod control_plane;
mod kubelet;
mod operator;
mod single_objects;
mod table;
mod workloads;
