//! Opens an encoded batch: checksum first, then sections, then columns in tight loops.

use model::histogram::Histogram;

use super::records::{self, Deletion, ExemplarTarget, SeriesRemoval};
use super::{
    CHECKSUM_BYTES, Columns, Command, ConflictPolicy, HaReplicas, NEW_SERIES_MAX, SAMPLES_MAX, SECTION_COMMAND, SECTION_DEFINITIONS,
    SECTION_DELETIONS, SECTION_EXEMPLARS, SECTION_HA_REPLICAS, SECTION_KNOWN_HISTOGRAMS, SECTION_KNOWN_SAMPLES, SECTION_METADATA,
    SECTION_NEW_HISTOGRAMS, SECTION_NEW_SAMPLES, SECTION_REMOVAL, TARGET_STEP, TIMESTAMP_STEP, VERSION, numbers, runs,
};
use std::sync::Arc;

use crate::encoding::varint::Cursor;
use crate::error::{Error, Result};
use crate::exemplar::{Exemplar, Metadata};
use crate::histogram::{self, Encoded};
use crate::labels::LabelSetReader;

/// A batch whose checksum and frame are right. How apply uses it: [`Self::definitions`] → numbers of the new
/// series; [`Self::decode_into`]; replace the first [`Self::new_samples`] targets by those numbers; append all.
pub struct BatchReader<'a> {
    policy: ConflictPolicy,
    definitions: Vec<&'a [u8]>,
    new: ColumnsBody<'a>,
    known: ColumnsBody<'a>,
    new_histograms: &'a [u8],
    known_histograms: &'a [u8],
    exemplars: Vec<(ExemplarTarget, Exemplar)>,
    metadata: Vec<Metadata>,
    deletions: Vec<Deletion>,
    removal: Option<SeriesRemoval>,
    ha_replicas: Option<HaReplicas>,
    command: Option<Command>,
}

#[derive(Clone, Copy, Default)]
struct ColumnsBody<'a> {
    count: usize,
    body: &'a [u8],
}

impl<'a> BatchReader<'a> {
    /// Checks everything except the contents of the columns. Never panics, and allocates only in proportion to `bytes`.
    pub fn parse(bytes: &'a [u8]) -> Result<Self> {
        let mut cursor = Cursor::new(bytes, Columns::FORMAT);
        let checksum = u32::from_le_bytes(cursor.array::<CHECKSUM_BYTES>()?);
        if crc32c::crc32c(cursor.rest()) != checksum {
            return Err(cursor.corrupt("checksum differs"));
        }
        match cursor.byte()? {
            VERSION => {}
            version => return Err(Error::Unsupported { what: "batch version", found: u64::from(version) }),
        }
        let policy = ConflictPolicy::from_byte(cursor.byte()?).ok_or_else(|| cursor.corrupt("unknown conflict policy"))?;
        let empty = ColumnsBody::default();
        let mut reader = Self {
            policy,
            definitions: Vec::new(),
            new: empty,
            known: empty,
            new_histograms: &[],
            known_histograms: &[],
            exemplars: Vec::new(),
            metadata: Vec::new(),
            deletions: Vec::new(),
            removal: None,
            ha_replicas: None,
            command: None,
        };
        let mut last_tag = 0;
        while !cursor.is_empty() {
            let tag = cursor.varint()?;
            if tag <= last_tag {
                return Err(cursor.corrupt("sections out of order"));
            }
            last_tag = tag;
            let length = cursor.count(usize::MAX)?;
            reader.open_section(tag, cursor.take(length)?)?;
        }
        Ok(reader)
    }

    fn open_section(&mut self, tag: u64, body: &'a [u8]) -> Result<()> {
        let mut cursor = Cursor::new(body, Columns::FORMAT);
        match tag {
            SECTION_DEFINITIONS => self.definitions = read_definitions(&mut cursor)?,
            SECTION_NEW_SAMPLES | SECTION_KNOWN_SAMPLES => {
                let count = cursor.count(SAMPLES_MAX)?;
                // Every value has half a byte at least, so a small batch cannot claim many samples.
                if count.div_ceil(2) > cursor.rest().len() {
                    return Err(cursor.corrupt("more samples than bytes for them"));
                }
                let columns = ColumnsBody { count, body: cursor.rest() };
                *if tag == SECTION_NEW_SAMPLES { &mut self.new } else { &mut self.known } = columns;
            }
            SECTION_NEW_HISTOGRAMS => self.new_histograms = body,
            SECTION_KNOWN_HISTOGRAMS => self.known_histograms = body,
            SECTION_EXEMPLARS => self.exemplars = records::read_exemplars(body, self.definitions.len())?,
            SECTION_METADATA => self.metadata = records::read_metadata(body)?,
            SECTION_DELETIONS => self.deletions = records::read_deletions(body)?,
            SECTION_HA_REPLICAS => self.ha_replicas = Some(records::read_ha_replicas(&mut cursor)?),
            SECTION_COMMAND => self.command = Some(records::read_command(&mut cursor)?),
            SECTION_REMOVAL => self.removal = Some(records::read_removal(body)?),
            other => return Err(Error::Unsupported { what: "batch section", found: other }),
        }
        Ok(())
    }

    /// What to do with conflicting samples.
    pub fn policy(&self) -> ConflictPolicy {
        self.policy
    }

    /// Canonical label bytes of the new series, each already validated.
    pub fn definitions(&self) -> &[&'a [u8]] {
        &self.definitions
    }

    /// Exemplars with their series; positions are checked, numbers are whatever the sender wrote.
    pub fn exemplars(&self) -> &[(ExemplarTarget, Exemplar)] {
        &self.exemplars
    }

    /// The metadata of metrics.
    pub fn metadata(&self) -> &[Metadata] {
        &self.metadata
    }

    /// A step of a removal, to be done after everything else.
    pub fn removal(&self) -> Option<&SeriesRemoval> {
        self.removal.as_ref()
    }

    /// `None` when no sample is of an HA pair.
    pub fn ha_replicas(&self) -> Option<&HaReplicas> {
        self.ha_replicas.as_ref()
    }

    /// The leader's command to all replicas.
    pub fn command(&self) -> Option<&Command> {
        self.command.as_ref()
    }

    /// Deletions, to be done after samples and exemplars.
    pub fn deletions(&self) -> &[Deletion] {
        &self.deletions
    }

    /// Samples in the batch.
    pub fn len(&self) -> usize {
        self.new.count + self.known.count
    }

    /// Whether there are no samples.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// How many samples, at the beginning, have the position of a definition as their target.
    pub fn new_samples(&self) -> usize {
        self.new.count
    }

    /// Replaces the content of `columns` by all samples, those of new series first. Targets of these are
    /// checked to be positions of definitions; other targets are whatever the sender wrote.
    /// On an error the content is unspecified.
    pub fn decode_into(&self, columns: &mut Columns) -> Result<()> {
        columns.clear();
        decode_columns(self.new, columns)?;
        if columns.targets.iter().any(|&target| target as usize >= self.definitions.len()) {
            return Err(Error::Corrupt { what: Columns::FORMAT, detail: "a sample of a series that is not defined" });
        }
        let known = columns.len();
        decode_columns(self.known, columns)?;
        let (new_values, known_values) = columns.values.split_at(known);
        take_histograms(self.new_histograms, new_values, &mut columns.histograms)?;
        take_histograms(self.known_histograms, known_values, &mut columns.histograms)
    }
}

/// The result of [`peek`].
pub struct Peeked {
    /// Only the targets and timestamps of the samples of known series.
    pub known: Columns,
    /// The same for the samples that are sent with labels.
    pub new: Columns,
    /// Whether some of them may be compared with their neighbours: the batch is of an HA pair, or has [`ConflictPolicy::OnlyNewest`].
    pub is_filtered: bool,
}

/// Much cheaper than a [`BatchReader`]. Only for estimates: the checksum is not checked.
pub fn peek(batch: &[u8]) -> Result<Peeked> {
    let (mut cursor, mut known, mut new) = (Cursor::new(batch, Columns::FORMAT), Columns::default(), Columns::default());
    cursor.take(CHECKSUM_BYTES + size_of_val(&VERSION))?;
    let mut is_filtered = cursor.byte()? == ConflictPolicy::OnlyNewest.to_byte();
    while !cursor.is_empty() {
        let (tag, length) = (cursor.varint()?, cursor.count(usize::MAX)?);
        let mut body = Cursor::new(cursor.take(length)?, Columns::FORMAT);
        is_filtered |= tag == SECTION_HA_REPLICAS;
        if tag == SECTION_KNOWN_SAMPLES || tag == SECTION_NEW_SAMPLES {
            decode_targets_and_times(body.count(SAMPLES_MAX)?, &mut body, if tag == SECTION_NEW_SAMPLES { &mut new } else { &mut known })?;
        }
    }
    Ok(Peeked { is_filtered: is_filtered && known.len() + new.len() > 0, known, new })
}

fn read_definitions<'a>(cursor: &mut Cursor<'a>) -> Result<Vec<&'a [u8]>> {
    let count = cursor.count(NEW_SERIES_MAX.min(cursor.rest().len()))?;
    let mut definitions = Vec::with_capacity(count);
    let mut label_sets = LabelSetReader::default();
    for _ in 0..count {
        let length = cursor.count(usize::MAX)?;
        let definition = cursor.take(length)?;
        label_sets.read(definition, |_, _| {})?;
        definitions.push(definition);
    }
    if cursor.is_empty() { Ok(definitions) } else { Err(cursor.corrupt("definitions have bytes left over")) }
}

/// Reads the payloads of the placeholders among `values`. Each must exist, match its placeholder's hash, and be a valid histogram.
fn take_histograms(payloads: &[u8], values: &[f64], into: &mut Vec<Arc<[u8]>>) -> Result<()> {
    // One pass without branches over what are usually floats only.
    let placeholders = values.iter().fold(0usize, |sum, value| sum + usize::from(histogram::is_placeholder(value.to_bits())));
    let mut cursor = Cursor::new(payloads, Columns::FORMAT);
    if placeholders > 0 {
        into.reserve(placeholders.min(payloads.len()));
        for placeholder in values.iter().map(|value| value.to_bits()).filter(|&bits| histogram::is_placeholder(bits)) {
            let length = cursor.count(usize::MAX)?;
            let payload = cursor.take(length)?;
            if histogram::placeholder_of(payload) != placeholder {
                return Err(cursor.corrupt("a histogram does not match its placeholder"));
            }
            if Histogram::decode(payload)?.validate().is_err() {
                return Err(cursor.corrupt("a histogram that is not valid"));
            }
            into.push(payload.into());
        }
    }
    if cursor.is_empty() { Ok(()) } else { Err(cursor.corrupt("histograms left over")) }
}

fn decode_columns(columns: ColumnsBody<'_>, into: &mut Columns) -> Result<()> {
    if columns.count == 0 {
        return Ok(());
    }
    let mut cursor = Cursor::new(columns.body, Columns::FORMAT);
    decode_targets_and_times(columns.count, &mut cursor, into)?;
    numbers::decode(&mut cursor, columns.count, &mut into.values)?;
    if cursor.is_empty() { Ok(()) } else { Err(cursor.corrupt("columns have bytes left over")) }
}

fn decode_targets_and_times(count: usize, cursor: &mut Cursor<'_>, into: &mut Columns) -> Result<()> {
    let length = cursor.count(usize::MAX)?;
    runs::decode(cursor.take(length)?, count, TARGET_STEP, &mut into.targets)?;
    let length = cursor.count(usize::MAX)?;
    runs::decode(cursor.take(length)?, count, TIMESTAMP_STEP, &mut into.timestamps)
}
