//! Makes hostile inputs from valid ones: one text becomes long, and one part is repeated. Where a decoder copies the text for each
//! repetition, memory grows with the product while the input grows with the sum.

use std::collections::BTreeSet;

use scraping::protobuf::{Cursor, LENGTH};

const TEXT_BYTES: usize = 12_000;
/// What is repeated takes so many bytes in the end.
const REPEATED_BYTES: usize = 100_000;

/// A record of protobuf, read without a schema.
struct Record {
    tag: u32,
    content: Content,
}

enum Content {
    /// The raw bytes after its tag.
    Number(Vec<u8>),
    Bytes(Vec<u8>),
    Message(Vec<Record>),
}

/// The tags that lead to a record.
type Path = Vec<u32>;

fn records(bytes: &[u8]) -> Option<Vec<Record>> {
    let (mut cursor, mut found) = (Cursor::new(bytes), Vec::new());
    while !cursor.is_empty() {
        let tag = cursor.tag().ok()?;
        let content = if tag & 7 == LENGTH {
            let bytes = cursor.bytes().ok()?;
            let is_text = bytes.iter().all(|byte| (b' '..=b'~').contains(byte));
            records(bytes).filter(|_| !is_text).map_or_else(|| Content::Bytes(bytes.to_vec()), Content::Message)
        } else {
            let start = cursor.at();
            cursor.skip(tag).ok()?;
            Content::Number(bytes[start..cursor.at()].to_vec())
        };
        found.push(Record { tag, content });
    }
    Some(found)
}

fn put_number(out: &mut Vec<u8>, mut number: usize) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Length-prefixed bytes.
pub fn delimited(bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    put_number(&mut out, bytes.len());
    [out, bytes.to_vec()].concat()
}

/// A record of a length-delimited field.
pub fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    [vec![number << 3 | 2], delimited(bytes)].concat()
}

fn collect_paths(records: &[Record], path: &Path, all: &mut BTreeSet<Path>, texts: &mut BTreeSet<Path>) {
    for record in records {
        let path = [path.as_slice(), &[record.tag]].concat();
        match &record.content {
            Content::Message(inner) => collect_paths(inner, &path, all, texts),
            Content::Bytes(_) => drop(texts.insert(path.clone())),
            Content::Number(_) => continue,
        }
        all.insert(path);
    }
}

/// `long` and `repeated` are what is left of the two paths. Names of labels that mean something stay as they are.
fn write(records: &[Record], (long, text): (Option<&[u32]>, &[u8]), repeated: Option<&[u32]>, has_repeated: &mut bool) -> Vec<u8> {
    let (mut out, mut run) = (Vec::new(), Vec::new());
    for record in records {
        let [long, repeated] = [long, repeated].map(|path| path?.strip_prefix(&[record.tag]));
        let start = out.len();
        put_number(&mut out, record.tag as usize);
        out.extend(match &record.content {
            Content::Number(bytes) => bytes.clone(),
            Content::Bytes(bytes) if long == Some(&[]) && !bytes.starts_with(b"__") && !bytes.starts_with(b"service.") => {
                delimited(&[bytes, text].concat())
            }
            Content::Bytes(bytes) => delimited(bytes),
            Content::Message(inner) => delimited(&write(inner, (long, text), repeated, has_repeated)),
        });
        if repeated == Some(&[]) {
            run.extend_from_slice(&out[start..]);
        }
    }
    if !run.is_empty() && !std::mem::replace(has_repeated, true) {
        out.extend(run.repeat(REPEATED_BYTES / run.len()));
    }
    out
}

/// Every pair of a field that becomes long and a field that is repeated. Nothing when the seed is no protobuf.
pub fn messages(seed: &[u8]) -> impl Iterator<Item = (String, Vec<u8>)> + use<> {
    let records = records(seed).unwrap_or_default();
    let (mut all, mut texts) = (BTreeSet::new(), BTreeSet::new());
    collect_paths(&records, &Path::new(), &mut all, &mut texts);
    let pairs: Vec<(Path, Path)> = texts.iter().flat_map(|long| all.iter().map(move |repeated| (long.clone(), repeated.clone()))).collect();
    pairs.into_iter().map(move |(long, repeated)| {
        (
            format!("tags {long:?} long, {repeated:?} repeated"),
            write(&records, (Some(&long), &[b'a'; TEXT_BYTES]), Some(&repeated), &mut false),
        )
    })
}

/// Each field of bytes in turn, with `text` appended.
pub fn fields_with<'a>(seed: &[u8], text: &'a [u8]) -> impl Iterator<Item = (String, Vec<u8>)> + use<'a> {
    let (records, mut texts) = (records(seed).unwrap_or_default(), BTreeSet::new());
    collect_paths(&records, &Path::new(), &mut BTreeSet::new(), &mut texts);
    texts.into_iter().map(move |long| (format!("tags {long:?}"), write(&records, (Some(&long), text), None, &mut false)))
}

/// Each word or number in turn, with `text` appended.
pub fn words_with<'a>(seed: &'a [u8], text: &'a [u8]) -> impl Iterator<Item = (String, Vec<u8>)> + use<'a> {
    let ends = (1..seed.len()).filter(|at| seed[at - 1].is_ascii_alphanumeric() && !seed[*at].is_ascii_alphanumeric());
    ends.map(move |end| {
        (format!("after {}", seed[end.saturating_sub(20)..end].escape_ascii()), [&seed[..end], text, &seed[end..]].concat())
    })
}

/// Pairs of a word that becomes long and a piece between two marks that is repeated; `count` of them, spread evenly.
pub fn texts(seed: &[u8], count: usize) -> impl Iterator<Item = (String, Vec<u8>)> + use<> {
    let seed = seed.to_vec();
    let words: Vec<usize> = (1..seed.len()).filter(|at| seed[at - 1].is_ascii_alphabetic() && !seed[*at].is_ascii_alphanumeric()).collect();
    let marks: Vec<usize> = (0..=seed.len()).filter(|at| *at == 0 || b",\n[{ ".contains(&seed[at - 1])).collect();
    let pieces = marks.iter().enumerate().flat_map(|(place, start)| marks[place + 1..].iter().take(12).map(move |end| (*start, *end)));
    let pieces: Vec<(usize, usize)> = pieces.collect();
    (0..count.min(words.len() * pieces.len())).map(move |number| {
        let (word, (start, end)) = (words[number % words.len()], pieces[number * 7919 % pieces.len()]);
        let mut insertions = [(word, vec![b'a'; TEXT_BYTES]), (end, seed[start..end].repeat(REPEATED_BYTES / (end - start)))];
        insertions.sort_by_key(|(at, _)| std::cmp::Reverse(*at));
        let mut grown = seed.clone();
        for (at, bytes) in insertions {
            grown.splice(at..at, bytes);
        }
        (format!("the word before {word} long, {start}..{end} repeated"), grown)
    })
}
