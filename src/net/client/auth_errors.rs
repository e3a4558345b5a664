//! Error messages for a rejected login or a missing permission, with the options or the command
//! that fix it.

use etcd_syncer_base::text::{Command, Escape as _, Message, Side, message};

use super::KnownError;
use super::{Cluster, Failure, Role};

/// The identifier of the message for a wrong password or an unknown user.
const LOGIN_REJECTED: &str = "login-rejected";
const ROOT_ROLE_MISSING: &str = "root-role-missing";
const LOGIN_MISSING: &str = "login-missing";

/// True for an error that a change of the cluster's users or roles can end.
pub fn is_access_error(message: &Message) -> bool {
    matches!(message.id(), Some(LOGIN_REJECTED | ROOT_ROLE_MISSING | LOGIN_MISSING))
}

impl Cluster {
    pub(super) fn login_rejected_message(&self, what: &str) -> Message {
        let Role { name, options, .. } = self.options.role;
        let user = self.session.credentials().map(|user| user.name.as_str());
        let user = user.unwrap_or_default().in_quotes();
        let mut text = message![
            "{what}: the {name} rejected the login of user {user}",
            hint = "the password is wrong, or the user does not exist: check {options}user and \
                    {options}password-file"
        ];
        if self.session.is_password_file_unusable() {
            text = text.with_hint(message![
                "{options}password-file can no longer be read: check its owner, mode and content"
            ]);
        }
        if let Some(secret) = self.session.password() {
            let password = String::from_utf8_lossy(secret.expose());
            if password.trim() != password {
                text = text.with_hint(
                    "the password starts or ends with whitespace: remove it if it is unintended",
                );
            }
        }
        if self.options.role == Role::STANDBY {
            text =
                text.with_hint("check whether the standby was promoted, which removes this user");
        }
        text.with_id(LOGIN_REJECTED)
    }

    /// Logs in again if requests succeed only as the user of the client certificate.
    pub async fn check_password(&self) -> Result<(), Failure> {
        if self.session.has_rejected_password() {
            self.log_in(&self.connection_without_login().await?).await?;
        }
        Ok(())
    }

    /// Logs in, at the first endpoint that responds, if requests would otherwise be served as the
    /// client certificate's user. Their success would then say nothing about the password.
    pub async fn require_password_login(&self) -> Result<(), Failure> {
        let _only_login = self.session.lock_login().await;
        if !self.session.has_unused_password() {
            return Ok(());
        }
        let mut first = None;
        for _ in self.endpoints() {
            let login = async { self.log_in(&self.connection_without_login().await?).await };
            match login.await {
                Err(failure) if failure.is_retryable() => {
                    first.get_or_insert(failure);
                    self.switch_endpoint();
                }
                outcome => return outcome.map(drop),
            }
        }
        first.map_or(Ok(()), Err)
    }

    /// The warning for a primary that rejected the password, but accepts the client certificate.
    /// On a standby this is normal, because a promotion removes the user.
    pub fn rejected_password_warning(&self) -> Option<Message> {
        if self.options.role.side != Side::Primary || !self.session.has_rejected_password() {
            return None;
        }
        let user = self.session.credentials()?.name.in_quotes();
        let certified = self.session.certificate_user()?.in_quotes();
        Some(message![
            "cannot log in to the primary as {user} (wrong password, or no such user), so requests \
             are sent as {certified} of the client certificate, which may be unable to repair keys \
             or freeze the primary",
            hint = "correct --primary-password-file, or --primary-user and restart etcd-syncer"
        ])
    }

    /// Attributes a refused request to the rejected password, instead of to a missing role.
    pub(super) fn explain_by_rejected_password(&self, what: &str) -> Option<Message> {
        let is_refusal =
            KnownError::PERMISSION_DENIED.is_in(what) || KnownError::USER_NOT_FOUND.is_in(what);
        let warning = self.rejected_password_warning().filter(|_| is_refusal)?;
        Some(message!["{what}: ", warning])
    }

    /// The message for a denied request. After a rejected password, the request was sent as the
    /// client certificate's user, so the roles of the configured user are not the cause.
    pub(super) fn denied_message(&self, what: &str) -> Message {
        if self.session.has_rejected_password() {
            return self.login_rejected_message(what);
        }
        let named = if self.session.has_token() {
            self.session.user()
        } else {
            self.session.credentials().map(|user| user.name.clone())
        };
        // On a standby, the client certificate's user may not exist yet.
        let certified =
            self.session.certificate_user().filter(|_| self.options.role == Role::PRIMARY);
        match named.or(certified) {
            Some(user) => {
                let grant = Command::etcdctl(self.options.role.side, "user grant-role");
                let grant = grant.as_root().names([&user, "root"]);
                let user = user.in_quotes();
                message!["{what}: user {user} needs role root", hint = "run ", grant]
                    .with_id(ROOT_ROLE_MISSING)
            }
            None => self.missing_login_message(what),
        }
    }

    pub(super) fn missing_login_message(&self, what: &str) -> Message {
        let Role { name, options, .. } = self.options.role;
        let text = match self.session.certificate_user().map(|user| user.in_quotes()) {
            Some(user) => message![
                "{what}: the {name} has auth enabled and does not accept the client certificate as \
                 user {user}",
                hint = "start its members with --client-cert-auth and grant that user role root, \
                        or set {options}password-file"
            ],
            None => message![
                "{what}: the {name} has auth enabled, but no user is configured",
                hint = "set {options}user and {options}password-file, or {options}cert, to a user \
                        with role root"
            ],
        };
        text.with_id(LOGIN_MISSING)
    }
}

#[cfg(test)]
mod tests {
    use crate::client::MemberClients;
    use crate::client::auth_session::AuthSession;
    use crate::client::password_file::PasswordFile;

    #[test]
    fn an_unusable_password_file_gets_a_hint() {
        let lines = [None, Some(PasswordFile::new(|| None))].map(|file| {
            let session = AuthSession::new(None).with_password_file(file);
            let members = MemberClients::new(vec![String::new()], &session);
            let text = members.each().next().unwrap().login_rejected_message("x");
            text.with_hint_lines().lines().count()
        });
        assert_eq!(lines[1], lines[0] + 1);
    }
}
