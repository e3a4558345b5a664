//! One way in which the promoted standby would differ from the primary, or affect others.

use etcd_syncer_base::text::Message;

#[derive(Clone, Debug, serde::Serialize)]
pub struct Caveat {
    /// `archive`, `history`, `hook`, `keys`, `lockout`, `locks`, `ownership`, `primary`, `readers`,
    /// `roles`, `route`, `scope`, `space`, `standby`, `streams`, `tokens`, `users`, `v2`, `version`
    /// or `watches`.
    pub subject: &'static str,
    pub text: Message,
    /// True if keys of the primary will not be in the promoted standby.
    pub is_loss: bool,
}

impl Caveat {
    pub fn new(subject: &'static str, text: impl Into<Message>) -> Self {
        Self { subject, text: text.into(), is_loss: false }
    }

    pub fn loss(subject: &'static str, text: impl Into<Message>) -> Self {
        Self { is_loss: true, ..Self::new(subject, text) }
    }
}
