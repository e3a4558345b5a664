//! Iterates over the fields of a protobuf message without a schema, for code that validates
//! messages or must not copy their values. Pure.
//!
//! Protobuf groups are not supported: etcd's messages have none.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wire<'a> {
    /// A number, an enum or a bool.
    Varint(u64),
    /// A string, bytes, a nested message or packed numbers.
    Delimited(&'a [u8]),
    /// A fixed-width value of four or eight bytes, which no known field uses.
    Fixed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    #[error("the data ends inside a field")]
    Truncated,
    #[error("a number has more than 64 bits")]
    Overlong,
    /// A group, or an undefined wire type.
    #[error("field {0} has wire type {1}")]
    WireType(u64, u64),
    /// Fields are numbered from 1 to 2^29 - 1.
    #[error("invalid field number {0}")]
    Number(u64),
}

#[derive(Clone, Copy, Debug)]
pub struct WireFields<'a> {
    rest: &'a [u8],
}

impl<'a> WireFields<'a> {
    pub fn of(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// The next field's number and value; None at the end.
    pub fn next_field(&mut self) -> Result<Option<(u64, Wire<'a>)>, WireError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let tag = self.varint()?;
        let number = tag >> 3;
        if !(1..1 << 29).contains(&number) {
            return Err(WireError::Number(number));
        }
        let wire = match tag & 7 {
            0 => Wire::Varint(self.varint()?),
            1 => self.take(8).map(|_| Wire::Fixed)?,
            2 => {
                let length = self.varint()?;
                Wire::Delimited(self.take(length)?)
            }
            5 => self.take(4).map(|_| Wire::Fixed)?,
            other => return Err(WireError::WireType(number, other)),
        };
        Ok(Some((number, wire)))
    }

    /// Checks that `bytes` is a valid sequence of packed varints.
    pub(crate) fn numbers(bytes: &'a [u8]) -> Result<(), WireError> {
        let mut numbers = Self { rest: bytes };
        while !numbers.rest.is_empty() {
            numbers.varint()?;
        }
        Ok(())
    }

    pub fn rest_bytes(&self) -> usize {
        self.rest.len()
    }

    fn varint(&mut self) -> Result<u64, WireError> {
        let mut number = 0_u64;
        for shift in (0..64).step_by(7) {
            let (&byte, rest) = self.rest.split_first().ok_or(WireError::Truncated)?;
            self.rest = rest;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                return Err(WireError::Overlong);
            }
            number |= bits << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(WireError::Overlong)
    }

    fn take(&mut self, length: u64) -> Result<&'a [u8], WireError> {
        let length = usize::try_from(length).map_err(|_| WireError::Truncated)?;
        let (taken, rest) = self.rest.split_at_checked(length).ok_or(WireError::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(bytes: &[u8]) -> Result<Vec<(u64, Wire<'_>)>, WireError> {
        let mut all = Vec::new();
        let mut fields = WireFields::of(bytes);
        while let Some(field) = fields.next_field()? {
            all.push(field);
        }
        Ok(all)
    }

    #[test]
    fn fields_are_read_in_order() {
        assert_eq!(
            fields(&[0x08, 0xac, 0x02, 0x12, 0x02, b'h', b'i']),
            Ok(vec![(1, Wire::Varint(300)), (2, Wire::Delimited(b"hi"))])
        );
        assert_eq!(
            fields(&[0x0d, 1, 2, 3, 4, 0x11, 1, 2, 3, 4, 5, 6, 7, 8, 0x18, 0]),
            Ok(vec![(1, Wire::Fixed), (2, Wire::Fixed), (3, Wire::Varint(0))])
        );
        assert_eq!(fields(&[]), Ok(vec![]));
        let most = [&[0x08], [0xff; 9].as_slice(), &[0x01]].concat();
        assert_eq!(fields(&most), Ok(vec![(1, Wire::Varint(u64::MAX))]));
    }

    #[test]
    fn malformed_fields_are_reported_with_their_cause() {
        assert_eq!(fields(&[0x08]), Err(WireError::Truncated));
        assert_eq!(fields(&[0x08, 0x80]), Err(WireError::Truncated));
        assert_eq!(fields(&[0x12, 0x03, b'h', b'i']), Err(WireError::Truncated));
        assert_eq!(fields(&[0x0d, 1, 2, 3]), Err(WireError::Truncated));
        assert_eq!(fields(&[0x09, 1, 2, 3, 4, 5, 6, 7]), Err(WireError::Truncated));
        for group in [3, 4, 6, 7] {
            assert_eq!(fields(&[0x08 | group]), Err(WireError::WireType(1, group.into())));
        }
        assert_eq!(fields(&[0x00, 0x00]), Err(WireError::Number(0)));
        let endless = [&[0x08], [0xff; 10].as_slice()].concat();
        assert_eq!(fields(&endless), Err(WireError::Overlong));
        let wide = [&[0x08], [0xff; 9].as_slice(), &[0x02]].concat();
        assert_eq!(fields(&wide), Err(WireError::Overlong));
    }
}
