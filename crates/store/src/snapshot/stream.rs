//! Reads and writes an open file in steps that a slow disk ends within the patience of [`Disk`].

use std::fs::{File, Metadata};
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::sync::Arc;
use std::time::Instant;

use super::disk::Disk;

/// Most bytes of one read or write. Each costs a thread.
pub(super) const STEP_BYTES: usize = 1 << 20;
/// Most bytes of one sync. One sync of a whole snapshot can take minutes, and would look like a hang.
const SYNC_BYTES_MAX: usize = 16 * STEP_BYTES;
/// If a sync has taken less than one part in so many of the patience, the next one takes twice the bytes.
const FAST_SYNC_PARTS: u32 = 5;

/// An open file. Each method can fail with a [hang](super::disk::is_hang).
pub(super) struct Stream {
    disk: Disk,
    /// `None` only during the drop.
    file: Option<Arc<File>>,
    unsynced_bytes: usize,
    sync_bytes: usize,
}

impl Stream {
    pub(super) fn new(disk: Disk, file: File) -> Self {
        Self { disk, file: Some(Arc::new(file)), unsynced_bytes: 0, sync_bytes: STEP_BYTES }
    }

    fn ask<T: Send + 'static>(&self, call: impl FnOnce(&File) -> io::Result<T> + Send + 'static) -> io::Result<T> {
        let file = self.file.clone().expect("an open file");
        self.disk.ask(move || call(&file))
    }

    pub(super) fn metadata(&self) -> io::Result<Metadata> {
        self.ask(File::metadata)
    }

    pub(super) fn give_to(&self, user: Option<u32>) -> io::Result<()> {
        self.ask(move |file| std::os::unix::fs::fchown(file, user, None))
    }

    /// Has `write` fill the file, and returns when all of it is on disk.
    pub(super) fn fill(self, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
        let mut buffered = BufWriter::with_capacity(STEP_BYTES, self);
        let written = write(&mut buffered).and_then(|()| buffered.flush());
        // After an error, a drop would still write the buffer.
        let (stream, _) = buffered.into_parts();
        written.and_then(|()| stream.ask(File::sync_all))
    }

    fn sync_part(&mut self) -> io::Result<()> {
        let begun = Instant::now();
        self.ask(File::sync_data)?;
        let is_fast = begun.elapsed() < self.disk.patience() / FAST_SYNC_PARTS;
        let bytes = if is_fast { self.sync_bytes * 2 } else { self.sync_bytes };
        self.sync_bytes = bytes.min(SYNC_BYTES_MAX);
        self.unsynced_bytes = 0;
        Ok(())
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let step = bytes[..bytes.len().min(STEP_BYTES)].to_vec();
        if self.unsynced_bytes + step.len() > self.sync_bytes {
            self.sync_part()?;
        }
        let written = self.ask(move |mut file| file.write(&step))?;
        self.unsynced_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for Stream {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let mut step = vec![0; out.len().min(STEP_BYTES)];
        let (len, step) = self.ask(move |mut file| Ok((file.read(&mut step)?, step)))?;
        out[..len].copy_from_slice(&step[..len]);
        Ok(len)
    }
}

impl Seek for Stream {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.ask(move |mut file| file.seek(to))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.disk.close(self.file.take());
    }
}
