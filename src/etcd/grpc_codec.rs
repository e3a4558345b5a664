//! A protobuf codec for raw gRPC calls whose buffers start small. Allocating tonic's default of 8
//! KiB in each direction is a large share of the cost of a small request.

use std::marker::PhantomData;

use tonic::codec::{BufferSettings, Codec};
use tonic_prost::{ProstDecoder, ProstEncoder};

pub(super) struct SmallBuffers<Q, A>(pub(super) PhantomData<(Q, A)>);

fn settings() -> BufferSettings {
    BufferSettings::new(256, 32 << 10)
}

impl<Q, A> Codec for SmallBuffers<Q, A>
where
    Q: prost::Message + Send + 'static,
    A: prost::Message + Default + Send + 'static,
{
    type Encode = Q;
    type Decode = A;
    type Encoder = ProstEncoder<Q>;
    type Decoder = ProstDecoder<A>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(settings())
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(settings())
    }
}
