//! Files in an S3-compatible bucket. `rusty-s3` signs the requests, with credentials from the environment variables that AWS' tools use.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use hyper::Method;
use rusty_s3::actions::{CompleteMultipartUploadResponse, CreateMultipartUpload, ListObjectsV2};
use rusty_s3::{Credentials, S3Action, UrlStyle};
use scraping::prometheus_config::HttpConfig;
use url::Url;

use crate::web_client::WebClient;
use crate::web_client::answer::{Response, next_piece, read_whole};
use crate::web_client::request::Request;

/// Larger files go in parts of this size; S3 takes up to 10 000.
const PART_BYTES: usize = 64 << 20;
/// How long a signed request is valid.
const VALID: Duration = Duration::from_secs(3600);
/// The timeout of one request, which may transfer a whole part.
const LIMIT: Duration = Duration::from_secs(600);
const TRIES: u32 = 4;
const DEFAULT_REGION: &str = "us-east-1";

/// The objects of a bucket below a prefix.
pub struct S3Bucket {
    bucket: rusty_s3::Bucket,
    credentials: Credentials,
    /// Empty, or with a slash at its end.
    prefix: String,
    client: WebClient,
    part_bytes: usize,
}

impl S3Bucket {
    /// `location` is what follows `s3://`; `environment` looks up environment variables.
    pub fn new(location: &str, environment: impl Fn(&str) -> Option<String>) -> anyhow::Result<S3Bucket> {
        let (name, prefix) = location.split_once('/').unwrap_or((location, ""));
        ensure!(!name.is_empty(), "write s3://BUCKET or s3://BUCKET/PREFIX");
        let variable = |name: &str| environment(name).filter(|value| !value.is_empty());
        let key = variable("AWS_ACCESS_KEY_ID").zip(variable("AWS_SECRET_ACCESS_KEY"));
        let (key, secret) = key.context("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")?;
        let credentials = match variable("AWS_SESSION_TOKEN") {
            Some(token) => Credentials::new_with_token(key, secret, token),
            None => Credentials::new(key, secret),
        };
        let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION")).unwrap_or_else(|| DEFAULT_REGION.to_owned());
        let (endpoint, style) = match variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL")) {
            Some(endpoint) => (endpoint, UrlStyle::Path),
            None => (format!("https://s3.{region}.amazonaws.com"), UrlStyle::VirtualHost),
        };
        let endpoint: Url = endpoint.parse().with_context(|| format!("AWS_ENDPOINT_URL {endpoint:?}"))?;
        let bucket = rusty_s3::Bucket::new(endpoint, style, name.to_owned(), region).context("address of the bucket")?;
        let prefix = prefix.trim_matches('/');
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        let client = WebClient::new(&HttpConfig::default());
        Ok(S3Bucket { bucket, credentials, prefix, client, part_bytes: PART_BYTES })
    }

    /// The sizes of all files in bytes, by name.
    pub async fn files(&self) -> anyhow::Result<BTreeMap<String, u64>> {
        let (mut names, mut token) = (BTreeMap::new(), None::<String>);
        loop {
            let mut list = self.bucket.list_objects_v2(Some(&self.credentials));
            list.with_prefix(&self.prefix);
            if let Some(token) = token {
                list.with_continuation_token(token);
            }
            let text = text(self.call(Method::GET, list.sign(VALID), Vec::new()).await?).await?;
            let answer = ListObjectsV2::parse_response(&text).context("read the list of objects")?;
            let keys = answer
                .contents
                .iter()
                .filter_map(|object| Some((object.key.strip_prefix(&self.prefix)?.to_owned(), object.size.unwrap_or(0))));
            names.extend(keys.filter(|(name, _)| !name.is_empty() && !name.contains('/')));
            token = answer.next_continuation_token;
            if token.is_none() {
                return Ok(names);
            }
        }
    }

    /// Uploads a file, atomically.
    pub async fn put(&self, name: &str, path: &Path) -> anyhow::Result<()> {
        let key = self.key(name);
        let mut file = File::open(path)?;
        if file.metadata()?.len() <= self.part_bytes as u64 {
            let body = next_part(&mut file, self.part_bytes)?;
            let put = self.bucket.put_object(Some(&self.credentials), &key);
            self.call(Method::PUT, put.sign(VALID), body).await?;
            return Ok(());
        }
        let create = self.bucket.create_multipart_upload(Some(&self.credentials), &key);
        let answer = text(self.call(Method::POST, create.sign(VALID), Vec::new()).await?).await?;
        let upload = CreateMultipartUpload::parse_response(&answer).context("begin an upload")?;
        let done = self.put_parts(&key, upload.upload_id(), &mut file).await;
        if done.is_err() {
            // Parts of a broken upload cost money until they are removed.
            let abort = self.bucket.abort_multipart_upload(Some(&self.credentials), &key, upload.upload_id());
            let _ = self.call(Method::DELETE, abort.sign(VALID), Vec::new()).await;
        }
        done
    }

    async fn put_parts(&self, key: &str, upload: &str, file: &mut File) -> anyhow::Result<()> {
        let mut tags = Vec::new();
        loop {
            let body = next_part(file, self.part_bytes)?;
            if body.is_empty() {
                break;
            }
            let number = u16::try_from(tags.len() + 1).context("too many parts")?;
            let part = self.bucket.upload_part(Some(&self.credentials), key, number, upload);
            let answer = self.call(Method::PUT, part.sign(VALID), body).await?;
            let tag = answer.headers().get("etag").context("a part has no ETag")?;
            tags.push(tag.to_str().context("the ETag of a part")?.to_owned());
        }
        let complete = || self.bucket.complete_multipart_upload(Some(&self.credentials), key, upload, tags.iter().map(String::as_str));
        let parts = complete().body().context("the ETag of a part")?;
        let answer = text(self.call(Method::POST, complete().sign(VALID), parts.into_bytes()).await?).await?;
        // S3 may return 200 with an error in the body.
        CompleteMultipartUploadResponse::parse(&answer).map_err(|_| anyhow::anyhow!("the upload was not completed: {answer:.300}"))?;
        Ok(())
    }

    /// Copies a file out of the bucket.
    pub async fn get(&self, name: &str, path: &Path) -> anyhow::Result<()> {
        let key = self.key(name);
        let get = self.bucket.get_object(Some(&self.credentials), &key);
        let mut answer = self.call(Method::GET, get.sign(VALID), Vec::new()).await?;
        let mut file = tokio::fs::File::create(path).await?;
        while let Some(piece) = in_time(next_piece(&mut answer)).await? {
            tokio::io::AsyncWriteExt::write_all(&mut file, &piece).await?;
        }
        file.sync_all().await?;
        Ok(())
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Makes a signed request and retries transient errors; all requests are idempotent.
    async fn call(&self, method: Method, url: Url, body: Vec<u8>) -> anyhow::Result<Response> {
        let request = Request::new(method, url.as_str()).map_err(anyhow::Error::msg)?.with_body(body);
        let mut tries = 0;
        loop {
            tries += 1;
            let sending = self.client.send(request.clone());
            let problem = match tokio::time::timeout(LIMIT, sending).await {
                Err(_) => "the bucket does not answer".to_owned(),
                Ok(Err(error)) => error,
                Ok(Ok(answer)) if answer.status().is_success() => return Ok(answer),
                Ok(Ok(answer)) => {
                    let status = answer.status();
                    let problem = format!("the bucket answered {status}: {:.300}", text(answer).await.unwrap_or_default());
                    ensure!(status.is_server_error() || status.as_u16() == 429, "{problem}");
                    problem
                }
            };
            ensure!(tries < TRIES, "{problem}");
            tokio::time::sleep(Duration::from_secs(1 << tries)).await;
        }
    }
}

async fn text(answer: Response) -> anyhow::Result<String> {
    Ok(String::from_utf8_lossy(&in_time(read_whole(answer, PART_BYTES)).await?).into_owned())
}

async fn in_time<T>(reading: impl Future<Output = Result<T, String>>) -> anyhow::Result<T> {
    tokio::time::timeout(LIMIT, reading).await.context("the bucket stopped sending")?.map_err(anyhow::Error::msg)
}

/// Up to `bytes_max` bytes; empty at the end.
fn next_part(file: &mut File, bytes_max: usize) -> std::io::Result<Vec<u8>> {
    let mut part = Vec::new();
    file.by_ref().take(bytes_max as u64).read_to_end(&mut part)?;
    Ok(part)
}

#[cfg(test)]
mod tests {
    use tern_jepsen::peers::bucket_server::BucketServer;

    use super::*;

    #[tokio::test]
    async fn files_of_any_size_come_back() {
        let server = BucketServer::start().await.unwrap();
        let variables = BTreeMap::from([
            ("AWS_ACCESS_KEY_ID", "key".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "secret".to_owned()),
            ("AWS_ENDPOINT_URL", server.address()),
        ]);
        let mut bucket = S3Bucket::new("copies/of/tern/", |name| variables.get(name).cloned()).unwrap();
        bucket.part_bytes = 1000;
        let folder = tempfile::tempdir().unwrap();
        let (source, copy) = (folder.path().join("source"), folder.path().join("copy"));
        for length in [0, 7, 1000, 1001, 4500] {
            let content: Vec<u8> = (0..length).map(|at| at as u8).collect();
            std::fs::write(&source, &content).unwrap();
            bucket.put(&format!("{length}"), &source).await.unwrap();
            bucket.get(&format!("{length}"), &copy).await.unwrap();
            assert_eq!(std::fs::read(&copy).unwrap(), content, "{length}");
        }
        // The server lists two at a time.
        assert_eq!(Vec::from_iter(bucket.files().await.unwrap().into_keys()), ["0", "1000", "1001", "4500", "7"]);
        assert!(server.keys().iter().all(|key| key.starts_with("copies/of/tern/")), "{:?}", server.keys());
        let error = bucket.get("999", &copy).await.unwrap_err();
        assert!(error.to_string().contains("404"), "{error}");
    }

    #[test]
    fn what_is_missing_is_said() {
        let error = |location: &str| S3Bucket::new(location, |_| None).err().unwrap().to_string();
        assert!(error("bucket").contains("AWS_ACCESS_KEY_ID"));
        assert!(error("/prefix").contains("s3://BUCKET"));
    }
}
