//! The meta group's image on disk. It is in the log's database, and may have hundreds of megabytes.
//!
//! It is written in parts, so that other groups do not wait for it, while the previous image stays on disk. One small record then
//! replaces that image: it holds the marker, the numbers of the parts, and the image's last bytes. Only afterwards are the old parts removed.
//! A crash at any point leaves one whole image with its marker, and perhaps parts that the next image removes.

use std::io;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use prost::Message;
use proto::raft as wire;
use storage::LogDb;

use crate::convert;
use crate::error::invalid_data;
use crate::log::log_store::LogStore;
use crate::log::log_writer::{LogWriter, Request};
use crate::types::{LogId, META_GROUP, Marker};

const KEY: &str = "image";

/// The value of [`KEY`]. Version 0.1.0 wrote no parts.
#[derive(Clone, PartialEq, Message)]
struct Record {
    /// Only its marker is set.
    #[prost(message, optional, tag = "1")]
    head: Option<wire::SnapshotHead>,
    /// The image's last bytes, after the parts.
    #[prost(bytes = "bytes", tag = "2")]
    rest: Bytes,
    /// Numbers only grow, so a reader never mixes the parts of two images.
    #[prost(uint64, tag = "3")]
    parts_start: u64,
    #[prost(uint64, tag = "4")]
    parts_end: u64,
}

/// Replaces image and marker, durably and in one step. Calls must not overlap.
pub async fn write(writer: &LogWriter, marker: &Marker, image: Bytes) -> io::Result<()> {
    let (record, kept) = write_parts(writer, marker, image).await?;
    writer.put_meta(META_GROUP, KEY, record).await?;
    writer.submit(Request::KeepParts { group: META_GROUP, kept });
    Ok(())
}

/// Like [`write`], and atomically resets the log to start after `last`: see [`LogStore::reset`].
pub async fn reset(writer: &LogWriter, log: &LogStore, marker: &Marker, image: Bytes, last: LogId) -> io::Result<()> {
    let (record, kept) = write_parts(writer, marker, image).await?;
    log.reset((KEY, record), last).await?;
    writer.submit(Request::KeepParts { group: META_GROUP, kept });
    Ok(())
}

/// Writes the parts. Returns the record that commits them, and their numbers.
async fn write_parts(writer: &LogWriter, marker: &Marker, image: Bytes) -> io::Result<(Bytes, Range<u64>)> {
    // The record of a call that was cancelled may still be in the queue, and its parts must not be overwritten.
    writer.barrier().await?;
    let first = read_record(writer.db())?.map_or(0, |record| record.parts_end);
    let (parts, rest) = writer.put_parts(META_GROUP, first, image).await?;
    let head = wire::SnapshotHead { marker: Some(convert::marker_to_proto(marker)), ..Default::default() };
    let record = Record { head: Some(head), rest, parts_start: parts.start, parts_end: parts.end };
    Ok((record.encode_to_vec().into(), parts))
}

/// The marker and the image, if the group was ever sealed. Blocks.
pub fn read(db: &LogDb) -> io::Result<(Marker, Option<Bytes>)> {
    loop {
        let Some(record) = read_record(db)? else { return Ok((Marker::default(), None)) };
        if let Some(image) = join(db, &record)? {
            let marker = record.head.and_then(|head| head.marker).ok_or_else(|| invalid_data("a meta image without its marker"))?;
            return Ok((convert::marker_from_proto(marker).map_err(invalid_data)?, Some(image)));
        }
        // A seal may have replaced the image meanwhile.
        if read_record(db)? == Some(record) {
            return Err(invalid_data("a part of the meta image is missing"));
        }
    }
}

/// `None` when a part is missing.
fn join(db: &LogDb, record: &Record) -> io::Result<Option<Bytes>> {
    let mut image = BytesMut::new();
    for number in record.parts_start..record.parts_end {
        let Some(part) = db.get_part(META_GROUP, number).map_err(io::Error::other)? else { return Ok(None) };
        image.reserve((record.parts_end - number) as usize * part.len() + record.rest.len());
        image.extend_from_slice(&part);
    }
    image.extend_from_slice(&record.rest);
    Ok(Some(image.freeze()))
}

fn read_record(db: &LogDb) -> io::Result<Option<Record>> {
    let bytes = db.get_meta(META_GROUP, KEY).map_err(io::Error::other)?;
    bytes.map(|bytes| Record::decode(bytes).map_err(invalid_data)).transpose()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use storage::{LogOptions, MemoryDisk};

    use super::*;

    /// Its parts have 100 bytes.
    fn start(disk: &MemoryDisk) -> LogWriter {
        let db = Arc::new(LogDb::open_in_memory(disk, LogOptions::default()).unwrap());
        LogWriter::start(db, 800, Arc::new(|reason: &str| panic!("{reason}"))).unwrap()
    }

    fn image(length: usize) -> (Marker, Bytes) {
        (Marker { image: length as u64, ..Marker::default() }, (0..length).map(|at| (at * length % 251) as u8).collect())
    }

    fn stored(writer: &LogWriter) -> (u64, Bytes) {
        let (marker, image) = read(writer.db()).unwrap();
        (marker.image, image.unwrap())
    }

    #[tokio::test]
    async fn an_image_passes_in_small_values_and_leaves_nothing_of_the_one_before() {
        let writer = start(&MemoryDisk::new());
        for length in [1050, 100, 101, 2000, 1] {
            let (marker, bytes) = image(length);
            write(&writer, &marker, bytes.clone()).await.unwrap();
            writer.barrier().await.unwrap();
            assert_eq!(stored(&writer), (marker.image, bytes));
            let parts = (0..100).filter_map(|number| writer.db().get_part(META_GROUP, number).unwrap());
            let rest = read_record(writer.db()).unwrap().unwrap().rest;
            let lengths: Vec<usize> = parts.chain([rest]).map(|value| value.len()).collect();
            assert!(lengths.iter().all(|length| *length <= 100) && lengths.iter().sum::<usize>() == length, "{lengths:?}");
        }
    }

    #[tokio::test]
    async fn a_crash_before_the_record_leaves_the_image_before() {
        let disk = MemoryDisk::new();
        let (writer, (marker, bytes)) = (start(&disk), image(1050));
        write(&writer, &marker, bytes.clone()).await.unwrap();
        write_parts(&writer, &image(3000).0, image(3000).1).await.unwrap();
        drop(writer);
        disk.crash(|_| 0);
        let writer = start(&disk);
        assert_eq!(stored(&writer), (1050, bytes));
        write(&writer, &image(250).0, image(250).1).await.unwrap();
        writer.barrier().await.unwrap();
        assert_eq!(stored(&writer), (250, image(250).1));
        assert_eq!((0..100).filter(|number| writer.db().get_part(META_GROUP, *number).unwrap().is_some()).count(), 2);
    }

    #[tokio::test]
    async fn an_image_in_one_value_is_still_read() {
        let (writer, (marker, data)) = (start(&MemoryDisk::new()), image(1050));
        let head = Some(wire::SnapshotHead { marker: Some(convert::marker_to_proto(&marker)), ..Default::default() });
        writer.put_meta(META_GROUP, KEY, wire::SnapshotFrame { head, data: data.clone() }.encode_to_vec().into()).await.unwrap();
        assert_eq!(stored(&writer), (1050, data));
    }
}
