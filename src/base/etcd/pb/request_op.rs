//! An operation of a Txn. This is the type that prost would generate, except that a nested Txn does
//! not count towards prost's recursion limit.
//!
//! That limit is fixed at 100 messages, which is 50 levels of a Txn, and etcd accepts more. The
//! schema check of a log entry enforces [`DEPTH_MAX`](crate::etcd::schema::DEPTH_MAX) instead.

use bytes::{Buf, BufMut};
use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType, skip_field};

use super::etcdpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct RequestOp {
    pub request: Option<Request>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Request {
    #[prost(message, tag = "1")]
    RequestRange(RangeRequest),
    #[prost(message, tag = "2")]
    RequestPut(PutRequest),
    #[prost(message, tag = "3")]
    RequestDeleteRange(DeleteRangeRequest),
    #[prost(message, tag = "4")]
    RequestTxn(TxnRequest),
}

impl prost::Message for RequestOp {
    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        if !(1..=4).contains(&tag) {
            return skip_field(wire_type, tag, buffer, context);
        }
        let at_depth_zero = DecodeContext::default();
        Request::merge(&mut self.request, tag, wire_type, buffer, at_depth_zero)
    }

    fn encode_raw(&self, buffer: &mut impl BufMut) {
        if let Some(request) = &self.request {
            request.encode(buffer);
        }
    }

    fn encoded_len(&self) -> usize {
        self.request.as_ref().map_or(0, Request::encoded_len)
    }

    fn clear(&mut self) {
        self.request = None;
    }
}
