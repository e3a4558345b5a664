//! Turns an error and its causes into a message, and keeps the hints of TLS and HTTP errors. Pure.

use std::error::Error;

use etcd_syncer_base::text::{Message, ToMessage, message};

use crate::tls::ConnectionError;
use crate::tls::http_client::HttpError;

/// Formats an error and its chain of causes on one line.
pub fn with_causes(error: &(dyn Error + 'static)) -> Message {
    let message = own_message(error);
    match error.source() {
        Some(cause) => message![message, ": ", with_causes(cause)],
        None => message,
    }
}

/// The message of one error in a chain, with the hints of the errors that pass through libraries.
pub fn own_message(error: &(dyn Error + 'static)) -> Message {
    fn typed<E: Error + ToMessage + 'static>(error: &(dyn Error + 'static)) -> Option<Message> {
        error.downcast_ref::<E>().map(E::to_message)
    }
    if let Some(wrapped) = error.downcast_ref().and_then(std::io::Error::get_ref) {
        return own_message(wrapped);
    }
    typed::<Message>(error)
        .or_else(|| typed::<ConnectionError>(error))
        .or_else(|| typed::<HttpError>(error))
        .unwrap_or_else(|| Message::plain(error))
}
