//! An in-memory implementation of the standby's `Auth` trait, with fault injection.
//!
//! Calls are numbered from 0, counting both reads and changes. A test assigns a [`Fault`] to a call
//! by its number.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use etcd_syncer_model::pipeline::plan::auth::AuthCall;
use etcd_syncer_model::pipeline::resolve::Permission;
use etcd_syncer_replica::standby::{Auth, Failure};

use crate::auth_model::Model;

/// A fault injected at one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The request is silently lost.
    LostRequest,
    /// The request is applied, and the response is lost.
    LostResponse,
    /// The request appears lost, but is applied just before the next call.
    Late,
    /// The standby responds that the request was not applied.
    NotApplied,
    /// Just before the call, another client deletes every user except root and etcd-syncer's.
    UsersDeleted,
}

#[derive(Debug)]
pub struct State {
    pub model: Model,
    pub calls: usize,
    pub faults: BTreeMap<usize, Fault>,
    late: Option<AuthCall>,
}

/// A handle to the fake. Clones share one auth store.
#[derive(Clone, Debug)]
pub struct FakeAuth(Arc<Mutex<State>>);

impl FakeAuth {
    pub fn new(supports_hashes: bool) -> Self {
        Self(Arc::new(Mutex::new(State {
            model: Model::new(supports_hashes),
            calls: 0,
            faults: BTreeMap::new(),
            late: None,
        })))
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn ask<T>(&self, response: impl FnOnce(&Model) -> T) -> Result<T, Failure> {
        let mut state = self.state();
        match state.begin() {
            Some(Fault::LostRequest | Fault::LostResponse | Fault::Late) => Err(lost()),
            Some(Fault::NotApplied) => Err(Failure::NotApplied("no leader".into())),
            Some(Fault::UsersDeleted) | None if state.model.allows_syncer() => {
                Ok(response(&state.model))
            }
            Some(Fault::UsersDeleted) | None => Err(Failure::Refused("locked out".into())),
        }
    }
}

fn lost() -> Failure {
    Failure::Unknown("no response".into())
}

impl State {
    fn begin(&mut self) -> Option<Fault> {
        if let Some(late) = self.late.take() {
            let _ = self.model.change(&late);
        }
        let fault = self.faults.remove(&self.calls);
        self.calls += 1;
        if fault == Some(Fault::UsersDeleted) {
            let keeps = ["root", crate::auth_model::SYNCER_USER];
            self.model.users.retain(|name, _| keeps.contains(&name.as_str()));
        }
        fault
    }

    fn change(&mut self, call: &AuthCall) -> Result<(), Failure> {
        let Err(text) = self.model.change(call) else {
            return Ok(());
        };
        let has_precondition = matches!(
            call,
            AuthCall::GrantRole { .. }
                | AuthCall::GrantPermission { .. }
                | AuthCall::SetPassword { .. }
                | AuthCall::Enable
        );
        match text {
            "invalid auth management" => Err(Failure::NotApplied(text.into())),
            _ if text.starts_with("authentication failed") => Err(Failure::Refused(text.into())),
            _ if has_precondition => Err(Failure::NotApplied(text.into())),
            _ => Ok(()),
        }
    }
}

impl Auth for FakeAuth {
    async fn is_auth_enabled(&mut self) -> Result<bool, Failure> {
        self.ask(|model| model.enabled)
    }

    async fn supports_password_hashes(&mut self) -> Result<bool, Failure> {
        self.ask(|model| model.supports_hashes)
    }

    async fn root_has_password(&mut self) -> Result<bool, Failure> {
        self.ask(|model| model.users.get("root").is_none_or(|root| root.password.is_some()))
    }

    async fn users(&mut self) -> Result<Vec<String>, Failure> {
        self.ask(|model| model.users.keys().cloned().collect())
    }

    async fn roles_of(&mut self, users: &[String]) -> Result<Vec<Option<Vec<String>>>, Failure> {
        let roles = |name: &String| {
            self.ask(|model| {
                let user = model.users.get(name)?;
                Some(user.roles.iter().cloned().collect())
            })
        };
        users.iter().map(roles).collect()
    }

    async fn roles(&mut self) -> Result<Vec<String>, Failure> {
        self.ask(|model| model.roles.keys().cloned().collect())
    }

    async fn permissions_of(
        &mut self,
        roles: &[String],
    ) -> Result<Vec<Option<Vec<Permission>>>, Failure> {
        let permissions = |name: &String| self.ask(|model| model.roles.get(name).cloned());
        roles.iter().map(permissions).collect()
    }

    fn log_in_as_user(&mut self, name: &str) {
        self.state().model.ours = name.to_owned().leak();
    }

    async fn change_auth(&mut self, calls: &[AuthCall]) -> Vec<Result<(), Failure>> {
        calls.iter().map(|call| self.change(call)).collect()
    }

    fn leave_endpoint(&mut self) {}
}

impl FakeAuth {
    fn change(&self, call: &AuthCall) -> Result<(), Failure> {
        let mut state = self.state();
        match state.begin() {
            None | Some(Fault::UsersDeleted) => state.change(call),
            Some(Fault::LostRequest) => Err(lost()),
            Some(Fault::LostResponse) => {
                let _ = state.change(call);
                Err(lost())
            }
            Some(Fault::Late) => {
                state.late = Some(call.clone());
                Err(lost())
            }
            Some(Fault::NotApplied) => Err(Failure::NotApplied("no leader".into())),
        }
    }
}
