//! Error messages for a rejected login or a missing permission, with the options or the command
//! that fix it.

use super::{Cluster, Role};
use crate::text::{Command, Escape as _, Message, message};

impl Cluster {
    pub(super) fn login_rejected_message(&self, what: &str) -> String {
        let Role { name, options, .. } = self.options.role;
        let user = self.session.credentials().map(|user| user.name.as_str());
        let user = user.unwrap_or_default().in_quotes();
        let mut text = format!(
            "{what}: it does not let user {user} in; {options}user and {options}password-file must \
             name a user of the {name} that has role root, and its password"
        );
        if let Some(credentials) = self.session.credentials() {
            let password = String::from_utf8_lossy(credentials.password.expose());
            if password.trim() != password {
                text += ". The password begins or ends with a blank: remove it if it is not meant";
            }
        }
        if self.options.role == Role::STANDBY {
            text += ". If the standby was promoted, that user was removed";
        }
        text
    }

    pub(super) fn missing_root_message(&self, what: &str) -> Message {
        let named = self.session.credentials().map(|user| user.name.clone());
        // On a standby, the client certificate's user may not exist yet.
        let certified = self
            .session
            .certificate_user()
            .filter(|_| self.options.role == Role::PRIMARY);
        match named.or(certified) {
            Some(user) => {
                let grant = Command::etcdctl(self.options.role.side, "user grant-role");
                let (grant, user) = (grant.as_root().names([&user, "root"]), user.in_quotes());
                message!["{what}: user {user} needs role root there: ", grant]
            }
            None => self.missing_login_message(what).into(),
        }
    }

    pub(super) fn missing_login_message(&self, what: &str) -> String {
        let Role { name, options, .. } = self.options.role;
        match self.session.certificate_user().map(|user| user.in_quotes()) {
            Some(user) => format!(
                "{what}: the {name} has auth enabled and does not let us in by our certificate, as \
                 {user}: start its members with --client-cert-auth and give that user role root, \
                 or set {options}password-file"
            ),
            None => format!(
                "{what}: the {name} has auth enabled, and no user to log in as is configured: set \
                 {options}user and {options}password-file, or {options}cert, to a user with role \
                 root"
            ),
        }
    }
}
