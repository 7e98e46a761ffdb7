//! The whole file, with the files that it includes.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use model::labels::NameValidation;
use yaml::section::Fields;
use yaml::setting::{Context, FilePath, Setting, read_or_zero};
use yaml::{Kind, Node, Position, YamlError};

use super::alerting::Alerting;
use super::files::{Files, has_star_only_in_name};
use super::global::Global;
use super::left_out::{ConfigError, LeftOut, Part};
use super::remote::{RemoteRead, RemoteWrite};
use super::scrape_config::ScrapeConfig;
use super::server_sections::{Otlp, Runtime, Storage, Tracing};

/// Known fields that decide what is scraped or sent, and how securely. In a section that does not have them they are treated as wrongly
/// indented, not as fields of a later version.
const NEVER_LEFT_OUT: &str = "global alerting alertmanagers rule_files scrape_configs scrape_config_files remote_write remote_read \
    external_labels job_name scheme metrics_path params url headers http_headers static_configs file_sd_configs http_sd_configs dns_sd_configs \
    kubernetes_sd_configs consul_sd_configs docker_sd_configs dockerswarm_sd_configs ec2_sd_configs targets labels files honor_labels \
    honor_timestamps scrape_interval scrape_timeout evaluation_interval sample_limit body_size_limit relabel_configs metric_relabel_configs \
    write_relabel_configs alert_relabel_configs source_labels target_label regex replacement action separator modulus tls_config ca ca_file cert \
    cert_file key key_file server_name min_version insecure_skip_verify basic_auth authorization oauth2 sigv4 username password password_file \
    credentials credentials_file bearer_token bearer_token_file proxy_url follow_redirects";

/// Prometheus' configuration, checked, with all defaults filled in.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Config {
    pub global: Global,
    /// Glob patterns; relative ones are resolved against the file's directory.
    pub rule_files: Vec<FilePath>,
    pub scrape_config_files: Vec<FilePath>,
    /// The jobs of this file and of the included files, in this order.
    pub scrape_configs: Vec<ScrapeConfig>,
    pub alerting: Option<Alerting>,
    pub remote_write: Vec<RemoteWrite>,
    pub remote_read: Vec<RemoteRead>,
    pub storage: Option<Storage>,
    pub tracing: Option<Tracing>,
    pub otlp: Option<Otlp>,
    pub runtime: Option<Runtime>,
    /// What is accepted but may surprise, to be logged once.
    pub warnings: Vec<String>,
    /// The invalid parts; see [`Config::load_usable`].
    pub left_out: Vec<LeftOut>,
    /// Whether `global.evaluation_interval` is set explicitly.
    pub has_evaluation_interval: bool,
    /// The number of jobs in the file itself.
    own_jobs: usize,
}

impl Config {
    /// Loads a file and those that it includes. Any error fails the load.
    pub fn load(path: &Path, files: &dyn Files) -> Result<Config, ConfigError> {
        Self::parse(path, &read(path, files)?, files)
    }

    /// The same for a text that was read already; `path` is for messages and relative paths.
    pub fn parse(path: &Path, text: &str, files: &dyn Files) -> Result<Config, ConfigError> {
        let config = Self::parse_usable(path, text, files)?;
        config.left_out.first().map(|first| first.error.clone()).map_or(Ok(config), Err)
    }

    /// Loads the valid parts of a file and of those that it includes; the rest is listed in [`Config::left_out`]. Fails only if the file
    /// itself is unreadable or not a YAML map.
    pub fn load_usable(path: &Path, files: &dyn Files) -> Result<Config, ConfigError> {
        Self::parse_usable(path, &read(path, files)?, files)
    }

    fn parse_usable(path: &Path, text: &str, files: &dyn Files) -> Result<Config, ConfigError> {
        let mut reader = Reader::new(path, NameValidation::default());
        let mut config = yaml::parse(text).and_then(|tree| reader.config(&tree)).map_err(|error| ConfigError::at(path, error))?;
        config.left_out = reader.finish();
        config.expand_external_labels(files);
        let mut places: HashMap<String, PathBuf> =
            config.scrape_configs.iter().map(|job| (job.job_name.clone(), path.to_owned())).collect();
        for pattern in config.scrape_config_files.clone() {
            let matching = files.matching(&pattern.0).map_err(|error| unreadable(&pattern.0, &error));
            for file in config.or_no_jobs(matching) {
                let taken_in = config.take_in(&file, files, &mut places);
                config.or_no_jobs(taken_in);
            }
        }
        Ok(config)
    }

    fn or_no_jobs<T: Default>(&mut self, result: Result<T, ConfigError>) -> T {
        result.map_err(|error| self.left_out.push(LeftOut { part: Part::UnnamedJobs, error })).unwrap_or_default()
    }

    /// Adds the jobs of a file of `scrape_config_files`. `places` has the file of each job so far.
    fn take_in(&mut self, path: &Path, files: &dyn Files, places: &mut HashMap<String, PathBuf>) -> Result<(), ConfigError> {
        let in_file = |error| ConfigError::at(path, error);
        let tree = yaml::parse(&read(path, files)?).map_err(in_file)?;
        let mut fields = Fields::new(&tree).map_err(in_file)?;
        let mut reader = Reader::new(path, self.global.metric_name_validation_scheme);
        let jobs = fields.take_even_null("scrape_configs").map(|node| reader.jobs(node, &self.global)).unwrap_or_default();
        reader.or_left_out(Part::UnnamedJobs, fields.finish_in(&reader.context));
        for (position, job) in jobs {
            if let Some(other) = places.get(&job.job_name) {
                let message = format!("the job {:?} is in {} too; names must be unique over all files", job.job_name, other.display());
                reader.leave_out(Part::Job(job.job_name), YamlError::new(position, message));
            } else {
                places.insert(job.job_name.clone(), path.to_owned());
                self.scrape_configs.push(job);
            }
        }
        self.left_out.append(&mut reader.finish());
        Ok(())
    }

    /// Fills the invalid parts from an earlier configuration, so that an error does not stop anything that was running. Returns whether
    /// there were any.
    pub fn keep_from(&mut self, earlier: &Config) -> bool {
        let lacks = |part: Part| self.left_out.iter().any(|left_out| left_out.part == part);
        let lacks_job = |job: &&ScrapeConfig| {
            (lacks(Part::UnnamedJobs) || lacks(Part::Job(job.job_name.clone())))
                && self.scrape_configs.iter().all(|existing| existing.job_name != job.job_name)
        };
        let lacks_store = |store: &&RemoteWrite| {
            let is_same = |existing: &RemoteWrite| existing.name == store.name && (existing.url == store.url || !existing.name.is_empty());
            lacks(Part::RemoteWrite) && !self.remote_write.iter().any(is_same)
        };
        let jobs: Vec<_> = earlier.scrape_configs.iter().filter(lacks_job).cloned().collect();
        let stores: Vec<_> = earlier.remote_write.iter().filter(lacks_store).cloned().collect();
        let alerting = earlier.alerting.clone().filter(|_| lacks(Part::Alerting) && self.alerting.is_none());
        let keeps_any = !jobs.is_empty() || !stores.is_empty() || alerting.is_some();
        self.scrape_configs.extend(jobs);
        self.remote_write.extend(stores);
        self.alerting = self.alerting.take().or(alerting);
        keeps_any
    }

    /// The first error in a setting on which others depend.
    pub fn shared_mistake(&self) -> Option<&ConfigError> {
        self.left_out.iter().find(|left_out| left_out.part == Part::Shared).map(|left_out| &left_out.error)
    }

    /// `$VAR`, `${VAR}` and `$$` in the values of the external labels, and nowhere else.
    fn expand_external_labels(&mut self, files: &dyn Files) {
        let mut missing = Vec::new();
        for (name, value) in &mut self.global.external_labels {
            let mut variable = |variable: &str| {
                files.variable(variable).unwrap_or_else(|| {
                    missing.push(format!("the external label {name} uses the variable {variable}, which is not set: it is empty"));
                    String::new()
                })
            };
            *value = expand(value, &mut variable);
        }
        self.global.external_labels.retain(|_, value| !value.is_empty());
        self.warnings.extend(missing);
    }

    /// The jobs of the file itself, without those of `scrape_config_files`.
    pub fn own_scrape_configs(&self) -> &[ScrapeConfig] {
        &self.scrape_configs[..self.own_jobs.min(self.scrape_configs.len())]
    }

    /// The effective configuration as YAML: defaults filled in, secrets hidden. Jobs of other files are not
    /// in it, as in Prometheus; [`ScrapeConfig`] writes each job.
    pub fn to_yaml(&self) -> String {
        let own_jobs = self.own_scrape_configs().to_vec();
        let sections = [
            ("global", Some(self.global.write())),
            ("runtime", self.runtime.as_ref().map(Setting::write)),
            ("alerting", self.alerting.as_ref().map(Setting::write)),
            ("rule_files", list(&self.rule_files)),
            ("scrape_config_files", list(&self.scrape_config_files)),
            ("scrape_configs", list(&own_jobs)),
            ("storage", self.storage.as_ref().map(Setting::write)),
            ("tracing", self.tracing.as_ref().map(Setting::write)),
            ("remote_write", list(&self.remote_write)),
            ("remote_read", list(&self.remote_read)),
            ("otlp", self.otlp.as_ref().map(Setting::write)),
        ];
        yaml::write(&Node::from_entries(sections.into_iter().filter_map(|(name, node)| Some((name, node?)))))
    }

    /// Which sections are present, so that the server can warn about those that it ignores.
    pub fn written_sections(&self) -> BTreeMap<&'static str, bool> {
        BTreeMap::from([
            ("runtime", self.runtime.is_some()),
            ("storage", self.storage.is_some()),
            ("tracing", self.tracing.is_some()),
            ("otlp", self.otlp.is_some()),
            ("remote_read", !self.remote_read.is_empty()),
        ])
    }
}

fn list<T: Setting + Clone>(elements: &Vec<T>) -> Option<Node> {
    (!elements.is_empty()).then(|| elements.write())
}

fn unreadable(path: &Path, error: &std::io::Error) -> ConfigError {
    ConfigError::Unreadable { file: path.to_owned(), reason: error.to_string() }
}

fn read(path: &Path, files: &dyn Files) -> Result<String, ConfigError> {
    files.read(path).map_err(|error| unreadable(path, &error))
}

/// Reads one file part by part.
struct Reader<'p> {
    path: &'p Path,
    context: Context,
    left_out: Vec<LeftOut>,
}

impl<'p> Reader<'p> {
    fn new(path: &'p Path, names: NameValidation) -> Reader<'p> {
        let folder = path.parent().unwrap_or(Path::new("")).to_owned();
        let is_mistake = |name: &str| NEVER_LEFT_OUT.split(' ').any(|known| known == name);
        let legacy_names = names == NameValidation::Legacy;
        let context = Context { folder, legacy_names, ..Context::collecting(is_mistake) };
        Reader { path, context, left_out: Vec::new() }
    }

    fn config(&mut self, tree: &Node) -> Result<Config, YamlError> {
        let mut fields = Fields::new(tree)?;
        let null = Node::from(Kind::Null);
        let mut take = |name| fields.take_even_null(name).unwrap_or(&null);
        // Relabel rules depend on the name validation scheme in `global`, so it is read first.
        let global = take("global");
        let has_evaluation_interval = global.get("evaluation_interval").is_some();
        let mut config = Config { global: self.global(global), has_evaluation_interval, ..Config::default() };
        self.context.legacy_names = config.global.metric_name_validation_scheme == NameValidation::Legacy;
        config.runtime = self.section(Part::Unused, take("runtime"));
        config.rule_files = self.or_left_out(Part::Shared, patterns(take("rule_files"), &self.context));
        config.scrape_config_files = self.or_left_out(Part::UnnamedJobs, patterns(take("scrape_config_files"), &self.context));
        config.scrape_configs = self.jobs(take("scrape_configs"), &config.global).into_iter().map(|(_, job)| job).collect();
        config.own_jobs = config.scrape_configs.len();
        config.alerting = self.section(Part::Alerting, take("alerting"));
        config.remote_write = self.stores(&Part::RemoteWrite, take("remote_write"), |store: &RemoteWrite| &store.name);
        config.remote_read = self.stores(&Part::Unused, take("remote_read"), |store: &RemoteRead| &store.name);
        config.storage = self.section(Part::Unused, take("storage"));
        config.tracing = self.section(Part::Unused, take("tracing"));
        config.otlp = self.section(Part::Unused, take("otlp"));
        let keeps_utf8 = config.otlp.as_ref().is_some_and(|otlp| !otlp.translation_strategy.escapes());
        if keeps_utf8 && self.context.legacy_names {
            let message = "this translation_strategy keeps names that metric_name_validation_scheme legacy refuses; change one of the two";
            self.leave_out(Part::Unused, fields.error("otlp", message));
            config.otlp = None;
        }
        self.or_left_out(Part::Shared, fields.finish_in(&self.context));
        Ok(config)
    }

    /// Reads `global`, dropping invalid fields one at a time.
    fn global(&mut self, node: &Node) -> Global {
        let mut entries = self.or_left_out(Part::Shared, Fields::new(node).and_then(|_| node.map())).to_vec();
        loop {
            let rest = Node { position: node.position, kind: Kind::Map(entries.clone().into()) };
            let error = match Global::read(&rest, &self.context) {
                Ok(global) => return global,
                Err(error) => error,
            };
            let field = entries.iter().map(|(key, _)| key.position).filter(|position| *position <= error.position).max();
            self.leave_out(Part::Shared, error);
            let Some(field) = field else { return Global::default() };
            entries.retain(|(key, _)| key.position != field);
        }
    }

    /// Jobs with the lines that they begin at. Their names are unique.
    fn jobs(&mut self, node: &Node, global: &Global) -> Vec<(Position, ScrapeConfig)> {
        let elements = node.elements().ok_or_else(|| node.error("scrape_configs must be a list; write - before each job"));
        let mut jobs: Vec<(Position, ScrapeConfig)> = Vec::new();
        for element in self.or_left_out(Part::UnnamedJobs, elements) {
            let job = ScrapeConfig::read_effective(element, global, &self.context).and_then(|job| {
                let Some((first, _)) = jobs.iter().find(|(_, other)| other.job_name == job.job_name) else { return Ok(job) };
                Err(element.error(format!("the job {:?} is there twice, first at line {}; rename one", job.job_name, first.line)))
            });
            let name = element.get("job_name").and_then(Node::as_text).filter(|name| !name.is_empty());
            let part = name.map_or(Part::UnnamedJobs, |name| Part::Job(name.to_owned()));
            jobs.extend(self.or_left_out(part, job.map(|job| Some((element.position, job)))));
        }
        jobs
    }

    /// Remote stores. Their names are unique where they are given.
    fn stores<T: Setting>(&mut self, part: &Part, node: &Node, name: impl Fn(&T) -> &String) -> Vec<T> {
        let mut stores: Vec<T> = Vec::new();
        for element in self.or_left_out(part.clone(), node.list()) {
            let store = T::read_element(element, &self.context).and_then(|store| {
                let is_taken = !name(&store).is_empty() && stores.iter().any(|other| name(other) == name(&store));
                if is_taken { Err(element.error(format!("two sections have the name {:?}; rename one", name(&store)))) } else { Ok(store) }
            });
            stores.extend(self.or_left_out(part.clone(), store.map(Some)));
        }
        stores
    }

    fn section<T: Setting + Default>(&mut self, part: Part, node: &Node) -> T {
        self.or_left_out(part, read_or_zero(node, &self.context))
    }

    fn or_left_out<T: Default>(&mut self, part: Part, result: Result<T, YamlError>) -> T {
        result.map_err(|error| self.leave_out(part, error)).unwrap_or_default()
    }

    fn leave_out(&mut self, part: Part, error: YamlError) {
        self.left_out.push(LeftOut { part, error: ConfigError::at(self.path, error) });
    }

    /// All that was left out: errors, then unknown fields.
    fn finish(mut self) -> Vec<LeftOut> {
        let mut unknown = self.context.take_unknown();
        // A section may have been read twice: `global`, or through an alias.
        unknown.sort_by_key(|error| error.position);
        unknown.dedup();
        unknown.into_iter().for_each(|error| self.leave_out(Part::UnknownField, error));
        self.left_out
    }
}

fn patterns(node: &Node, context: &Context) -> Result<Vec<FilePath>, YamlError> {
    for element in node.elements().unwrap_or_default() {
        if element.as_text().is_some_and(|pattern| !has_star_only_in_name(pattern)) {
            return Err(element.error("a pattern may have * in its last part only, behind the last /"));
        }
    }
    read_or_zero(node, context)
}

/// Go's `os.Expand` with `$$` for a dollar.
fn expand(text: &str, variable: &mut dyn FnMut(&str) -> String) -> String {
    let mut out = String::new();
    let mut rest = text;
    while let Some(dollar) = rest.find('$') {
        out.push_str(&rest[..dollar]);
        rest = &rest[dollar + 1..];
        if let Some(behind) = rest.strip_prefix('$') {
            out.push('$');
            rest = behind;
        } else if let Some((name, behind)) = rest.strip_prefix('{').and_then(|inner| inner.split_once('}')) {
            out.push_str(&variable(name));
            rest = behind;
        } else {
            let end = rest.find(|character: char| !(character.is_ascii_alphanumeric() || character == '_')).unwrap_or(rest.len());
            out.push_str(&if end > 0 { variable(&rest[..end]) } else { "$".to_owned() });
            rest = &rest[end..];
        }
    }
    out + rest
}
