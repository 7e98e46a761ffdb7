//! A minimal S3 server: whole and multipart objects, and listings of two keys per page. It checks no signature.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

const LISTED_MAX: usize = 2;
const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

#[derive(Default)]
struct Objects {
    /// By `BUCKET/KEY`.
    whole: BTreeMap<String, Vec<u8>>,
    /// Parts by number, for each upload.
    uploads: BTreeMap<String, BTreeMap<u32, Vec<u8>>>,
}

/// Serves until it is dropped.
pub struct BucketServer {
    address: String,
    objects: Arc<Mutex<Objects>>,
    task: JoinHandle<()>,
}

impl Drop for BucketServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl BucketServer {
    pub async fn start() -> std::io::Result<BucketServer> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = format!("http://{}", listener.local_addr()?);
        let objects = Arc::<Mutex<Objects>>::default();
        let shared = Arc::clone(&objects);
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, Arc::clone(&shared)));
            }
        });
        Ok(BucketServer { address, objects, task })
    }

    /// For `AWS_ENDPOINT_URL`.
    pub fn address(&self) -> String {
        self.address.clone()
    }

    /// `BUCKET/KEY` of all objects.
    pub fn keys(&self) -> Vec<String> {
        self.objects.lock().expect("no panic").whole.keys().cloned().collect()
    }
}

async fn serve(stream: TcpStream, objects: Arc<Mutex<Objects>>) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let (mut head, mut length) = (String::new(), 0);
        loop {
            let mut line = String::new();
            if stream.read_line(&mut line).await? == 0 {
                return Ok(());
            }
            if line == "\r\n" {
                break;
            }
            if let Some((_, value)) = line.split_once(':').filter(|(name, _)| name.eq_ignore_ascii_case("content-length")) {
                length = value.trim().parse().unwrap_or(0);
            }
            head.push_str(&line);
        }
        let mut body = vec![0; length];
        stream.read_exact(&mut body).await?;
        let mut words = head.split(' ');
        let (method, target) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        let (status, headers, body) = answer(&mut objects.lock().expect("no panic"), method, target, body);
        let head = format!("HTTP/1.1 {status} .\r\n{headers}Content-Length: {}\r\n\r\n", body.len());
        stream.write_all(&[head.as_bytes(), &body].concat()).await?;
    }
}

fn answer(objects: &mut Objects, method: &str, target: &str, body: Vec<u8>) -> (u16, &'static str, Vec<u8>) {
    let url = reqwest::Url::parse(&format!("http://bucket{target}")).expect("a target");
    let key = url.path().trim_matches('/').to_owned();
    let query: BTreeMap<String, String> = url.query_pairs().into_owned().collect();
    let upload = query.get("uploadId").cloned();
    match (method, upload) {
        ("GET", _) if query.contains_key("list-type") => {
            let prefix = format!("{key}/{}", query.get("prefix").map_or("", String::as_str));
            let after = query.get("continuation-token").cloned().unwrap_or_default();
            let found: Vec<&String> = objects.whole.keys().filter(|key| key.starts_with(&prefix) && **key > after).collect();
            let shown = &found[..found.len().min(LISTED_MAX)];
            let mut text = format!("<ListBucketResult xmlns=\"{NAMESPACE}\"><MaxKeys>{LISTED_MAX}</MaxKeys>");
            for object in shown {
                let object = object.split_once('/').map_or("", |(_, key)| key);
                text += &format!("<Contents><Key>{object}</Key><Size>1</Size></Contents>");
            }
            if let Some(last) = shown.last().filter(|_| found.len() > shown.len()) {
                text += &format!("<NextContinuationToken>{last}</NextContinuationToken>");
            }
            (200, "", (text + "</ListBucketResult>").into_bytes())
        }
        ("GET", _) => match objects.whole.get(&key) {
            Some(object) => (200, "", object.clone()),
            None => (404, "", b"<Error><Code>NoSuchKey</Code></Error>".to_vec()),
        },
        ("POST", None) => {
            let upload = format!("upload-{}", objects.uploads.len());
            objects.uploads.insert(upload.clone(), BTreeMap::new());
            let text = format!(
                "<InitiateMultipartUploadResult xmlns=\"{NAMESPACE}\"><UploadId>{upload}</UploadId></InitiateMultipartUploadResult>"
            );
            (200, "", text.into_bytes())
        }
        ("POST", Some(upload)) => {
            let parts = objects.uploads.remove(&upload).unwrap_or_default();
            objects.whole.insert(key, parts.into_values().flatten().collect());
            let text = format!("<CompleteMultipartUploadResult xmlns=\"{NAMESPACE}\"><ETag>\"a\"</ETag></CompleteMultipartUploadResult>");
            (200, "", text.into_bytes())
        }
        ("PUT", Some(upload)) => {
            let number = query.get("partNumber").and_then(|number| number.parse().ok()).unwrap_or(0);
            objects.uploads.entry(upload).or_default().insert(number, body);
            (200, "ETag: \"a\"\r\n", Vec::new())
        }
        ("PUT", None) => {
            objects.whole.insert(key, body);
            (200, "ETag: \"a\"\r\n", Vec::new())
        }
        ("DELETE", _) => {
            objects.whole.remove(&key);
            (204, "", Vec::new())
        }
        _ => (405, "", Vec::new()),
    }
}
