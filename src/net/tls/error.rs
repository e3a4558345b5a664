//! Connection errors, with messages that tell the operator what to change. Pure.

use std::error::Error;
use std::io;

use etcd_syncer_base::text::{Message, ToMessage, message};

/// `who` is the remote end, as host and port or as an IP address.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum ConnectionError {
    Unreachable {
        who: String,
        why: Message,
    },
    /// The host's name cannot be resolved, or the attempt has timed out.
    NoConnection(Message),
    HungUp {
        who: String,
    },
    /// Members send no alert for a revoked certificate.
    HungUpAfterCertificate(Message),
    TlsServer {
        who: String,
    },
    /// The two ends cannot agree on a connection, for any other known reason.
    Rejected(Message),
    /// A failure without a diagnosis.
    Other {
        why: Message,
        is_tls_error: bool,
    },
}

impl ToMessage for ConnectionError {
    fn to_message(&self) -> Message {
        match self {
            Self::Unreachable { who, why } => message!["cannot connect to {who}: {why}"],
            Self::HungUp { who } => message!["{who} closed the connection without a response"],
            Self::TlsServer { who } => message!["{who} uses TLS", hint = "use https:// in its URL"],
            Self::NoConnection(why)
            | Self::HungUpAfterCertificate(why)
            | Self::Rejected(why)
            | Self::Other { why, .. } => why.clone(),
        }
    }
}

impl ConnectionError {
    pub(super) fn other(who: &str, error: &io::Error) -> Self {
        Self::Other {
            why: message!["TLS connection with {who} failed: {error}"],
            is_tls_error: error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>()),
        }
    }

    pub(super) fn peer_port(who: &str) -> Self {
        Self::Rejected(message![
            "{who}: this looks like a peer port",
            hint = "use a client URL, which usually ends in 2379"
        ])
    }

    pub(super) fn plain_server(who: &str) -> Self {
        Self::Rejected(message!["{who} uses plain HTTP", hint = "use http:// in its URL"])
    }

    /// True if a server is running at the address, and the two ends cannot agree on a connection.
    /// A load balancer without a backend only closes the connection, which proves nothing.
    pub fn is_rejection(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::NoConnection(_) | Self::HungUp { .. } => false,
            Self::HungUpAfterCertificate(_) | Self::TlsServer { .. } | Self::Rejected(_) => true,
            Self::Other { is_tls_error, .. } => *is_tls_error,
        }
    }

    /// Finds the connection error that a library has wrapped in `error`, or in one of its causes.
    fn find<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a Self> {
        if let Some(error) = error.downcast_ref() {
            return Some(error);
        }
        // The source of an I/O error skips the error that it wraps.
        match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            Some(wrapped) => Self::find(wrapped),
            None => error.source().and_then(Self::find),
        }
    }
}

/// True if `error` or one of its causes [is a rejection](ConnectionError::is_rejection).
pub fn is_caused_by_rejection(error: &(dyn Error + 'static)) -> bool {
    ConnectionError::find(error).is_some_and(ConnectionError::is_rejection)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_response_of_the_server_is_a_rejection() {
        let who = || "host:2379".to_owned();
        let other = |why| ConnectionError::other(&who(), &why);
        let alert = rustls::Error::AlertReceived(rustls::AlertDescription::ProtocolVersion);
        for (error, expected) in [
            (ConnectionError::Rejected("its certificate has expired".into()), true),
            (ConnectionError::plain_server(&who()), true),
            (ConnectionError::TlsServer { who: who() }, true),
            (other(io::Error::other(alert)), true),
            (other(io::ErrorKind::UnexpectedEof.into()), false),
            (ConnectionError::HungUp { who: who() }, false),
            (ConnectionError::NoConnection("timed out".into()), false),
        ] {
            let copy = error.clone();
            assert_eq!(is_caused_by_rejection(&copy), expected, "{copy}");
            let wrapped = io::Error::other(error);
            assert_eq!(is_caused_by_rejection(&wrapped), expected, "{copy}");
        }
    }
}
