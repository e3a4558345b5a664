//! Limits what the age library reads at once. It buffers a whole line of an armored file, and takes
//! quadratic time for a header. IO.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek as _};

use age::armor::ArmoredReader;
use age::{DecryptError, Decryptor};

/// Enough for 600 recipients, or 30 post-quantum ones.
const HEADER_BYTES_MAX: u64 = 64 << 10;
/// Armor has lines of 64 characters. Binary content has a newline in 256 bytes on average.
const LINE_BYTES_MAX: usize = 1 << 20;

pub(super) fn open(mut input: BufReader<File>) -> Result<Decryptor<impl BufRead>, DecryptError> {
    let mut start = input.by_ref().take(HEADER_BYTES_MAX);
    let is_valid = Decryptor::new_buffered(ArmoredReader::new(&mut start)).is_ok();
    if !is_valid && start.limit() == 0 {
        let why = format!("its header does not end within {} KiB", HEADER_BYTES_MAX >> 10);
        return Err(io::Error::other(why).into());
    }
    input.rewind()?;
    Decryptor::new_buffered(ArmoredReader::new(ShortLines { input, line_bytes: 0 }))
}

struct ShortLines {
    input: BufReader<File>,
    /// The bytes since the last read that contained a newline.
    line_bytes: usize,
}

impl Read for ShortLines {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.input.read(buffer)?;
        let has_newline = buffer[..bytes].contains(&b'\n');
        self.line_bytes = if has_newline { 0 } else { self.line_bytes + bytes };
        if self.line_bytes > LINE_BYTES_MAX {
            return Err(io::Error::other("a line is too long"));
        }
        Ok(bytes)
    }
}
