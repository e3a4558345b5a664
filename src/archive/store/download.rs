//! Downloads objects, and verifies and decrypts them on the way. IO.

use std::io;

use bytes::Bytes;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::message;
use futures_util::stream::{self, BoxStream};
use futures_util::{AsyncReadExt as _, StreamExt as _, TryStreamExt as _};
use object_store::ObjectStoreExt as _;
use xxhash_rust::xxh3::Xxh3;

use super::service::Operation;
use super::{Store, object_path, response};
use crate::encoding;
use crate::object::{Base, Content, Object};
use crate::read_error::{Obstacle, ReadError};

/// The size of age's chunks.
const DECRYPTED_PART_BYTES: usize = 64 << 10;

type Receive<'a> = &'a mut (dyn FnMut(&[u8]) -> Result<(), Fatal> + Send);

impl Store {
    /// Passes an object's LZ4 frame to `receive` in parts. They may be used only after this has
    /// succeeded.
    pub(crate) async fn get<C: Content>(
        &self,
        object: Object<C>,
        receive: Receive<'_>,
    ) -> Result<(), ReadError> {
        let Some(key) = self.key_of(&object)? else {
            return self.get_as_stored(object, receive).await;
        };
        // The name identifies the key, so only the object can be at fault.
        let failed = |error: io::Error| {
            error.downcast().unwrap_or_else(|error| {
                ReadError::damaged(&object, &format!("its authentication has failed ({error})"))
            })
        };
        let stored = self.download(object).await?.map_err(io::Error::other);
        let decrypting = encoding::decrypt(&object, &key, stored.into_async_read());
        let mut decrypted = Box::pin(decrypting).await.map_err(failed)?;
        let mut part = vec![0; DECRYPTED_PART_BYTES];
        while let bytes @ 1.. = decrypted.read(&mut part).await.map_err(failed)? {
            receive(&part[..bytes])?;
        }
        Ok(())
    }

    /// Reads an object to find out whether it is intact.
    pub(crate) async fn check<C: Content>(&self, object: Object<C>) -> Result<(), ReadError> {
        self.get(object, &mut |_| Ok(())).await
    }

    /// Like `get`, but does not decrypt.
    pub(crate) async fn get_as_stored<C: Content>(
        &self,
        object: Object<C>,
        receive: Receive<'_>,
    ) -> Result<(), ReadError> {
        let mut parts = self.download(object).await?;
        while let Some(part) = parts.try_next().await? {
            receive(&part)?;
        }
        Ok(())
    }

    /// The parts end with an error unless they match the object's checksum.
    async fn download<C: Content>(
        &self,
        object: Object<C>,
    ) -> Result<BoxStream<'_, Result<Bytes, ReadError>>, ReadError> {
        let failed = move |error: io::Error| self.read_failed(&object, &error);
        if object.bytes > C::BYTES_MAX {
            let why = format!("its {} bytes are more than etcd-syncer writes", object.bytes);
            return Err(ReadError::damaged(&object, &why));
        }
        let path = &object_path(&object);
        let response = self.request(Operation::Other, |objects| async move {
            self.silence.wait(objects.get(path)).await
        });
        let download =
            Download { parts: response.await.map_err(failed)?.into_stream(), hash: Box::default() };
        let parts = stream::try_unfold(download, move |mut download| async move {
            let next = self.silence.wait(download.parts.try_next()).await;
            match next.map_err(failed)? {
                Some(part) => {
                    download.hash.update(&part);
                    Ok(Some((part, download)))
                }
                None if object.has_hash(download.hash.digest()) => Ok(None),
                None => {
                    let why = "it does not match the checksum in its name";
                    Err(ReadError::damaged(&object, &why))
                }
            }
        });
        Ok(parts.boxed())
    }

    /// Reads one byte. Only that shows whether the object's storage class permits reading.
    pub(crate) async fn probe(&self, base: Object<Base>) -> Result<(), ReadError> {
        let path = &object_path(&base);
        let reading = self.request(Operation::Other, |objects| async move {
            Ok(objects.get_range(path, 0..1).await.map(drop)?)
        });
        reading.await.map_err(|error| self.read_failed(&base, &error))
    }

    fn read_failed<C: Content>(&self, object: &Object<C>, error: &io::Error) -> ReadError {
        if response::is_cold(error) {
            let text = message![
                "the archive's object {object} is in a cold storage class, and cannot be read",
                hint = "have the store's provider restore the object, and retry"
            ];
            return ReadError::new(
                Obstacle::Cold(object.id()),
                Fatal::new(Cause::Failed, text).with_id("archive-object-cold"),
            );
        }
        if error.kind() == io::ErrorKind::NotFound {
            let text = message![
                "cannot read {object}, which has been deleted since the listing",
                hint = "it may have just expired, so try again"
            ];
            return ReadError::new(
                Obstacle::Missing,
                Fatal::new(Cause::Failed, text).with_id("archive-unavailable"),
            );
        }
        ReadError::new(Obstacle::Unavailable, self.failed(&format!("read {object}"), error))
    }
}

struct Download {
    parts: BoxStream<'static, object_store::Result<Bytes>>,
    hash: Box<Xxh3>,
}
