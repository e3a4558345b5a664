//! `history`, `show` and `undo` under a real Kubernetes API server. `table` crosses workloads,
//! accidents and sources with a real controller manager. Its further rows are the `hazards`.
//! `single_objects` has the cases that need no controller.

mod case;
mod control_plane;
mod hazards;
mod kubelet;
mod operator;
mod single_objects;
mod table;
mod workloads;
