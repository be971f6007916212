//! `muster get`

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::Args;
use muster_apimachinery::LabelSelector;
use muster_client::api::watch_event::Type;
use muster_client::{Client, api};
use muster_kinds::Resource;
use muster_model::{ErrorCode, JobName, ObjectMeta};
use serde_json::{Value, json};

use crate::args::{Format, Global, Output};
use crate::cluster::watch::Watch;
use crate::connect::connect;
use crate::exit::Failure;
use crate::json::decode;
use crate::output::{
    PodListPrinter, Spinner, TableOptions, print_list, print_message, print_one, print_table,
    table_of,
};
use crate::resolve::{self, Family, Intent};
use crate::runs;
use crate::runs::table::{Query, Sources};
use crate::slurm::login::{Allocations, default_client};
use crate::target::{Selection, Target, get_request, watch_of};

/// What people call claims.
pub const VOLUME_WORDS: [&str; 2] = ["volume", "volumes"];
pub const VOLUMES_TIP: &str = "to list volumes, run `muster get pvc`";

/// How many of the jobs that have ended a table shows without `--all`.
const MAX_ENDED_JOBS: u32 = 20;

/// `muster get`
#[derive(Debug, Args)]
pub(crate) struct Get {
    /// TYPE[,TYPE...] [NAME...], TYPE/NAME... or one NAME; by default, jobs of all kinds and the
    /// most recent runs of programs. Types have the same names as in kubectl, such as pytorchjobs,
    /// pods, cm or roles.rbac.authorization.k8s.io. The type `runs` lists current and earlier runs,
    /// such as train@2, with their settings and metrics.
    #[arg(value_name = "TYPE[/NAME]")]
    pub(crate) what: Vec<String>,
    /// List objects in all namespaces.
    #[arg(long, short = 'A')]
    pub(crate) all_namespaces: bool,
    /// Only objects with these labels: app=x,tier in (a,b).
    #[arg(long, short = 'l', default_value = "", hide_default_value = true)]
    pub(crate) selector: String,
    /// Only objects that belong to this job.
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) job: String,
    /// Show all finished jobs. By default, a table has only the last 20 of them. With `runs NAME`,
    /// also show the runs of other folders.
    #[arg(long, short, conflicts_with = "watch")]
    pub(crate) all: bool,
    /// Sort runs by a metric, a setting, an option or `duration`. With `-` before the name, the
    /// highest value comes first.
    #[arg(long, value_name = "NAME", allow_hyphen_values = true)]
    pub(crate) sort: Option<String>,
    /// After listing, watch for changes.
    #[arg(long, short)]
    pub(crate) watch: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}

impl Get {
    /// Whether it prints runs: as `muster get runs`, or below the jobs.
    pub(super) fn lists_runs(&self) -> bool {
        self.is_for_runs() || self.is_overview() && self.sort.is_none() && !self.watch
    }

    fn is_for_runs(&self) -> bool {
        self.what.len() <= 2 && self.what.first().is_some_and(|word| word == runs::RESOURCE_TYPE)
    }

    fn has_filter(&self) -> bool {
        self.all_namespaces || !self.selector.is_empty() || !self.job.is_empty()
    }

    fn is_overview(&self) -> bool {
        let is_table = matches!(self.output.output, Format::Table | Format::Wide);
        self.what.is_empty() && !self.has_filter() && is_table
    }
}

/// Lists the objects of a type, for the `list` command of a family.
pub(super) async fn run_for(global: &Global, kind: &str, args: Get) -> Result<ExitCode, Failure> {
    let what = [kind.to_owned()].into_iter().chain(args.what).collect();
    run(global, &Get { what, ..args }).await
}

/// Lists the runs of Slurm jobs together with those of the default directory.
pub(super) async fn run_with(
    global: &Global,
    args: &Get,
    allocations: &Allocations,
) -> Result<ExitCode, Failure> {
    let client = default_client(global)?;
    let others = allocations.runs(&global.namespace)?;
    print_runs(global, args, Sources { client: client.as_ref(), others }).await
}

async fn print_runs(
    global: &Global,
    args: &Get,
    sources: Sources<'_>,
) -> Result<ExitCode, Failure> {
    let format = args.output.output;
    if args.is_for_runs() {
        runs::table::print(sources, global, runs_query(args)?).await?;
        return Ok(ExitCode::SUCCESS);
    }

    let mut jobs = api::ListReply::default();
    if let Some(client) = sources.client {
        jobs = Spinner::show_during("listing", client.list(list_request(global, args, "jobs")))
            .await?;
    }
    let max_ended = (!args.all).then_some(MAX_ENDED_JOBS);
    let options = TableOptions::of(format);
    runs::table::print_jobs_and_runs(sources, global, &jobs.items, max_ended, options).await?;
    print_omitted(jobs.omitted.unwrap_or(0));
    Ok(ExitCode::SUCCESS)
}

fn runs_query(args: &Get) -> Result<Query<'_>, Failure> {
    if args.watch || args.has_filter() {
        return Err(Failure::usage(
            "runs cannot be filtered or watched; only -n, -o, --all and --sort apply to them",
        ));
    }
    let name = args.what.get(1).map(String::as_str);
    if name.is_some_and(|name| JobName::new(name).is_err()) {
        return Err(Failure::usage("`muster get runs` takes the name of a job, such as train"));
    }
    Ok(Query { name, sort: args.sort.as_deref(), all: args.all, format: args.output.output })
}

pub(super) async fn run(global: &Global, args: &Get) -> Result<ExitCode, Failure> {
    let format = args.output.output;
    if args.is_for_runs() {
        // A mistake in the arguments is reported before a missing coordinator.
        runs_query(args)?;
    }
    if args.lists_runs() {
        let client = connect(global)?;
        return print_runs(global, args, Sources { client: Some(&client), others: Vec::new() })
            .await;
    }
    if args.sort.is_some() {
        return Err(Failure::usage("--sort applies only to `muster get runs`"));
    }

    let mut selections = Selection::parse_all(&args.what)?;
    let client = connect(global)?;
    if let [word] = &args.what[..]
        && let Some(selection) = select_by_name(&client, global, word).await?
    {
        selections = vec![selection];
    }

    if args.watch {
        let [selection] = &selections[..] else {
            return Err(Failure::usage("only one type can be watched at a time"));
        };
        return watch(&client, global, args, selection).await;
    }

    if let [selection] = &selections[..]
        && selection.names.is_empty()
        && Resource::named(&selection.kind).first().is_some_and(|found| found.info().kind == "Pod")
    {
        return print_pods(&client, list_request(global, args, &selection.kind), args).await;
    }

    let mut found = Vec::new();
    let mut missing = None;
    let mut omitted = 0;
    for selection in &selections {
        for name in &selection.names {
            match client.get(get_request(&selection.kind, &global.namespace, name)).await {
                Ok(object) => found.push(object),
                // Continue with the other objects, and return the first not-found error at the end.
                Err(error) if error.is_not_found() => match &missing {
                    None => missing = Some(error),
                    Some(_) => print_message(error.to_string()),
                },
                Err(error) => return Err(error.into()),
            }
        }

        if selection.names.is_empty() {
            let list = client.list(list_request(global, args, &selection.kind));
            let reply = Spinner::show_during("listing", list).await;
            let reply = reply.map_err(|error| explain_unknown_word(error.into(), &args.what))?;
            omitted += reply.omitted.unwrap_or(0);
            found.extend(reply.items);
        }
    }

    let is_single_object = matches!(&selections[..], [selection] if selection.names.len() == 1);
    match &found[..] {
        [object] if is_single_object => print_one(object, format)?,
        [] if missing.is_some() => {}
        objects => {
            let is_mixed = selections.len() > 1;
            print_list(
                objects,
                TableOptions { format, namespaces: args.all_namespaces, is_mixed },
            )?;
        }
    }

    print_omitted(omitted);
    missing.map_or(Ok(ExitCode::SUCCESS), |error| Err(error.into()))
}

/// Selects the object that a word names, if the word is no type.
async fn select_by_name(
    client: &Client,
    global: &Global,
    word: &str,
) -> Result<Option<Selection>, Failure> {
    if word.contains([',', '/']) || !Resource::named(word).is_empty() {
        return Ok(None);
    }
    let target = Target::parse(word);
    let found = resolve::find(client, global, &target, Intent::Show, Family::ALL).await?;
    if found.is_none() && VOLUME_WORDS.contains(&word) {
        print_message(format!("tip: {VOLUMES_TIP}"));
    }
    Ok(found.map(|Target { kind, name }| Selection { kind, names: vec![name] }))
}

/// The coordinator takes a single word for a type, once no object has turned out to have that name.
fn explain_unknown_word(failure: Failure, words: &[String]) -> Failure {
    let [word] = words else { return failure };
    let may_be_name = JobName::for_lookup(word).is_ok() && Resource::similar(word).is_none();
    if !may_be_name || failure.code() != Some(ErrorCode::UNKNOWN_KIND) {
        return failure;
    }
    let message = format!(
        "found no object or type {word:?}; `muster get` lists the jobs, and `muster api-resources` \
         the types"
    );
    Failure::refused(ErrorCode::UNKNOWN_KIND, message)
}

async fn print_pods(
    client: &Client,
    request: api::ListRequest,
    args: &Get,
) -> Result<ExitCode, Failure> {
    let format = args.output.output;
    let options = TableOptions { format, namespaces: args.all_namespaces, is_mixed: false };
    let mut printer = PodListPrinter::new(options);

    let mut chunks = Spinner::show_during("listing", client.list_chunks(request)).await?;
    while let Some(chunk) = chunks.next().await? {
        printer.add(&chunk.items)?;
    }

    printer.finish()?;
    Ok(ExitCode::SUCCESS)
}

fn print_omitted(count: u64) {
    if count > 0 {
        print_message(format!("not shown: {count} more that ended earlier; --all lists them"));
    }
}

fn list_request(global: &Global, args: &Get, kind: &str) -> api::ListRequest {
    let format = args.output.output;
    let is_short = matches!(format, Format::Table | Format::Wide) && !args.all;
    api::ListRequest {
        kind: kind.to_owned(),
        namespace: namespace(global, args),
        job: args.job.clone(),
        selector: args.selector.clone(),
        max_ended: is_short.then_some(MAX_ENDED_JOBS),
        refs_only: format == Format::Name,
        ..api::ListRequest::default()
    }
}

/// Returns the namespace to query; empty means all namespaces.
fn namespace(global: &Global, args: &Get) -> String {
    if args.all_namespaces { String::new() } else { global.namespace.clone() }
}

/// A watch prints its first table in parts of this size.
const MAX_INITIAL_BYTES: usize = 16 << 20;

async fn watch(
    client: &Client,
    global: &Global,
    args: &Get,
    selection: &Selection,
) -> Result<ExitCode, Failure> {
    let name = match &selection.names[..] {
        [] => String::new(),
        [name] => name.clone(),
        _ => return Err(Failure::usage("only one object or all can be watched")),
    };

    let selector =
        LabelSelector::parse(&args.selector).map_err(|error| Failure::usage(error.to_string()))?;
    let request = watch_of(&selection.kind, &namespace(global, args), &name);

    let mut watch = Watch::open(client, request).await?;
    let mut printer = WatchPrinter::new(args);
    loop {
        let event = tokio::select! {
            event = watch.next() => event?,
            _ = tokio::signal::ctrl_c() => return Ok(ExitCode::SUCCESS),
        };

        match (event.r#type(), event.object) {
            (Type::Synced, _) => printer.synced()?,
            (Type::Deleted, Some(object)) => printer.deleted(object)?,
            (_, Some(object)) => {
                let parsed = decode(&object.json)?;
                if selector.matches(&parsed) && belongs_to_job(&parsed, &args.job) {
                    printer.changed(object)?;
                }
            }
            _ => {}
        }
    }
}

/// Gives a deleted object that has only its reference the JSON that identifies it.
fn with_json(mut object: api::Object) -> api::Object {
    if object.json.is_empty()
        && let Some(api::Ref { kind, namespace, name, uid }) = &object.r#ref
    {
        let metadata = json!({"name": name, "namespace": namespace, "uid": uid});
        object.json = json!({"kind": kind, "metadata": metadata}).to_string().into();
    }
    object
}

/// Returns whether an object is, or belongs to, the named job. An empty name matches everything.
fn belongs_to_job(object: &Value, job: &str) -> bool {
    job.is_empty()
        || object.name() == job
        || object["involvedObject"]["name"] == job
        || object.owners().any(|owner| owner.name == job)
}

fn key(object: &api::Object) -> String {
    format!("{:?}", object.r#ref)
}

/// Prints the events of a watch, without repeating unchanged rows.
struct WatchPrinter {
    options: TableOptions,
    /// The initial objects, buffered until the watch is synced so that they print as one table.
    initial: Option<Vec<api::Object>>,
    initial_bytes: usize,
    /// The columns so far. Which ones a table has depends on its objects.
    header: Vec<&'static str>,
    widths: Vec<u16>,
    /// The printed rows by object, without their age columns. A reopened watch sends every object
    /// again.
    rows: BTreeMap<String, Vec<String>>,
}

impl WatchPrinter {
    fn new(args: &Get) -> Self {
        let format = args.output.output;
        Self {
            options: TableOptions { format, namespaces: args.all_namespaces, is_mixed: false },
            initial: matches!(format, Format::Table | Format::Wide).then(Vec::new),
            initial_bytes: 0,
            header: Vec::new(),
            widths: Vec::new(),
            rows: BTreeMap::new(),
        }
    }

    fn synced(&mut self) -> Result<(), Failure> {
        let initial = self.initial.take().unwrap_or_default();
        self.print(&initial, false)
    }

    fn deleted(&mut self, object: api::Object) -> Result<(), Failure> {
        if let Some(initial) = &mut self.initial {
            initial.retain(|buffered| buffered.r#ref != object.r#ref);
        }

        // The event may carry only a reference, so the filters cannot be applied.
        let key = key(&object);
        if self.rows.contains_key(&key) {
            self.print(&[with_json(object)], true)?;
            self.rows.remove(&key);
        }
        Ok(())
    }

    fn changed(&mut self, object: api::Object) -> Result<(), Failure> {
        match &mut self.initial {
            Some(initial) => {
                self.initial_bytes += object.json.len();
                initial.push(object);
                if self.initial_bytes < MAX_INITIAL_BYTES {
                    return Ok(());
                }
                let objects = std::mem::take(initial);
                self.initial_bytes = 0;
                self.print(&objects, false)
            }
            None => self.print(&[object], false),
        }
    }

    fn print(&mut self, objects: &[api::Object], is_deleted: bool) -> Result<(), Failure> {
        let format = self.options.format;
        if !matches!(format, Format::Table | Format::Wide) {
            self.rows.extend(objects.iter().map(|object| (key(object), Vec::new())));
            return objects.iter().try_for_each(|object| print_one(object, format));
        }
        let mut table = table_of(objects, self.options)?;
        table.align_with(&self.header);
        table.widen_states();
        let ages: Vec<usize> = table.ages().collect();
        let mut keys = objects.iter().map(key);
        table.rows.retain_mut(|row| {
            if is_deleted {
                row.push("(deleted)".into());
            }
            // A change of age alone does not count as a change.
            let cells = row.iter().enumerate().filter(|(column, _)| !ages.contains(column));
            let cells: Vec<String> = cells.map(|(_, cell)| cell.clone()).collect();
            let key = keys.next().unwrap_or_default();
            self.rows.insert(key, cells.clone()).is_none_or(|old| old != cells)
        });
        if !table.rows.is_empty() {
            if table.header != self.header {
                // Without widths, the header is printed again.
                self.widths.clear();
                self.header.clone_from(&table.header);
            }
            print_table(&table, &mut self.widths);
        }
        Ok(())
    }
}
