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
use crate::meta::{MetaState, StateEncoder};
use crate::runtime;
use crate::types::{LogId, META_GROUP, Marker};

const KEY: &str = "image";
/// How much of a state is encoded at a time.
const PIECE_BYTES: usize = 4 << 20;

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
    commit(writer, write_parts(writer, marker, image, None).await?).await
}

/// Like [`write`], but the image of `state` is never in memory as a whole.
pub async fn write_state(writer: &LogWriter, marker: &Marker, state: MetaState) -> io::Result<()> {
    let (first, more) = encode_more(Bytes::new(), StateEncoder::new(state)).await?;
    commit(writer, write_parts(writer, marker, first, more).await?).await
}

/// `before` and the next piece, and the encoder of the rest.
async fn encode_more(before: Bytes, encoder: StateEncoder) -> io::Result<(Bytes, Option<StateEncoder>)> {
    let encode = move || {
        let mut bytes = before.to_vec();
        let more = encoder.append(&mut bytes, before.len() + PIECE_BYTES);
        (bytes.into(), more)
    };
    runtime::blocking(encode).await.map_err(io::Error::other)
}

async fn commit(writer: &LogWriter, (record, kept): (Bytes, Range<u64>)) -> io::Result<()> {
    writer.put_meta(META_GROUP, KEY, record).await?;
    writer.submit(Request::KeepParts { group: META_GROUP, kept });
    Ok(())
}

/// Like [`write`], and atomically resets the log to start after `last`: see [`LogStore::reset`].
pub async fn reset(writer: &LogWriter, log: &LogStore, marker: &Marker, image: Bytes, last: LogId) -> io::Result<()> {
    let (record, kept) = write_parts(writer, marker, image, None).await?;
    log.reset((KEY, record), last).await?;
    writer.submit(Request::KeepParts { group: META_GROUP, kept });
    Ok(())
}

/// Writes the parts of `image`, and of what `more` adds to it. Returns the record that commits them, and their numbers.
async fn write_parts(
    writer: &LogWriter,
    marker: &Marker,
    mut image: Bytes,
    mut more: Option<StateEncoder>,
) -> io::Result<(Bytes, Range<u64>)> {
    // The record of a call that was cancelled may still be in the queue, and its parts must not be overwritten.
    writer.barrier().await?;
    let first = read_record(writer.db())?.map_or(0, |record| record.parts_end);
    let mut end = first;
    let rest = loop {
        let (written, rest) = writer.put_parts(META_GROUP, end, image).await?;
        end = written.end;
        let Some(encoder) = more else { break rest };
        (image, more) = encode_more(rest, encoder).await?;
    };
    let head = wire::SnapshotHead { marker: Some(convert::marker_to_proto(marker)), ..Default::default() };
    let record = Record { head: Some(head), rest, parts_start: first, parts_end: end };
    Ok((record.encode_to_vec().into(), first..end))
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
    use crate::meta::MetaCommand;
    use crate::meta::kv::KvChange;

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
    async fn a_state_of_several_pieces_is_stored_whole() {
        let db = Arc::new(LogDb::open_in_memory(&MemoryDisk::new(), LogOptions::default()).unwrap());
        let writer = LogWriter::start(db, 3_000_000, Arc::new(|reason: &str| panic!("{reason}"))).unwrap();
        let mut state = MetaState { cluster_id: "founded".into(), ..MetaState::default() };
        for number in 0..5 {
            let changes = vec![KvChange::Put { key: format!("k/{number}"), value: vec![number; 1 << 20] }];
            state.apply(MetaCommand::Write { conditions: Vec::new(), changes });
        }
        write_state(&writer, &image(7).0, state.clone()).await.unwrap();
        let (stamp, bytes) = stored(&writer);
        assert!(bytes.len() > 2 * PIECE_BYTES && stamp == 7 && MetaState::decode(&bytes) == Ok(state));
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
        write_parts(&writer, &image(3000).0, image(3000).1, None).await.unwrap();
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
