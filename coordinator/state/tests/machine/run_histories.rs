//! Random histories of runs in one folder that two nodes share: submissions, edits before and after
//! a start, overlapping runs, deletions and restores.
//!
//! The state and the decisions of `muster-outputs` are the real ones. The files are simulated: each
//! program reads `config.json`, and writes its identity into its model.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use muster_model::observation::{Observation, Output, Writer};
use muster_model::run_record::LeftOut;
use muster_model::{ExitStatus, JobId, JobKey, JobName, NodeId, Rank, ReplicaId, Uid};
use muster_outputs::in_place::{Journal, Rival, Role, Version};
use muster_state::{Body, ObservedRun, Owned, RecordCode, Reported, Restore, State};

use crate::world::{Shape, World, key};

const FOLDER: &str = "/project";
const CONFIG: &str = "/project/config.json";
const STEPS_OF_HISTORY: usize = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    OtherRunsModel,
    FalseSettings,
    ReusedName,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Submitted,
    Started,
    HasRead,
    HasWritten,
    Ended,
}

struct Run {
    job: JobId,
    /// Such as `train@2`.
    name: String,
    model: String,
    is_python: bool,
    stage: Stage,
    node: NodeId,
    started: i64,
    ended: Option<i64>,
    /// A version of the settings is the time of its edit.
    config_at_start: i64,
    config_read: Option<i64>,
    journal: Vec<u8>,
    output: Option<Output>,
    /// The run whose model the node has copied.
    copy: Option<usize>,
}

struct History {
    world: World,
    random: u64,
    now: i64,
    config: i64,
    /// The writer and the time of each model in the folder.
    models: BTreeMap<String, (usize, i64)>,
    runs: Vec<Run>,
    backup: Option<(State, usize)>,
    /// The runs that a restore has lost. Only their uids tell them from later ones.
    lost: BTreeSet<usize>,
    faults: BTreeSet<Fault>,
    fetched: usize,
}

impl Run {
    fn note(&mut self, record: &str) {
        if self.is_python {
            self.journal.extend(record.bytes().chain([0]));
        }
    }

    fn replica(&self) -> ReplicaId {
        ReplicaId { job: self.job, rank: Rank(0) }
    }
}

impl History {
    fn new(seed: u64) -> Self {
        let mut world = World::with_scheduler(&[]);
        world.skips_checks = seed != 3;
        for name in ["a", "b"].into_iter().take(1 + usize::from(seed.is_multiple_of(3))) {
            world.register(name, 2);
        }
        Self {
            world,
            random: seed,
            now: 1,
            config: 0,
            models: BTreeMap::new(),
            runs: Vec::new(),
            backup: None,
            lost: BTreeSet::new(),
            faults: BTreeSet::new(),
            fetched: 0,
        }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random += 1 << 32;
        xxhash_rust::xxh3::xxh3_64(&self.random.to_le_bytes()) as usize % limit
    }

    fn find(&self, name: &str) -> Option<JobId> {
        self.world.state.job_id(&JobKey { name: JobName::for_lookup(name).unwrap(), ..key("a") })
    }

    fn step(&mut self) {
        self.now += 1;
        let active =
            Vec::from_iter((0..self.runs.len()).filter(|it| self.runs[*it].ended.is_none()));
        match self.below(20) {
            0..4 => self.submit(),
            4..7 => self.config = self.now,
            7 if !self.runs.is_empty() => {
                let index = self.below(self.runs.len());
                if self.runs[index].ended.is_some() {
                    self.world.command(Body::DeleteAll(vec![Owned::Job(self.runs[index].job)]));
                }
            }
            8 if active.is_empty() => self.back_up_or_restore(),
            _ if !active.is_empty() => {
                let index = active[self.below(active.len())];
                self.advance(index);
            }
            _ => self.submit(),
        }

        self.world.settle();
        for run in self.runs.iter_mut().filter(|run| run.stage == Stage::Submitted) {
            if let Some(replica) = self.world.state.replica(run.replica()) {
                run.stage = Stage::Started;
                run.node = replica.node;
                run.started = self.now;
                run.config_at_start = self.config;
                run.note("start  /");
            }
        }
    }

    fn submit(&mut self) {
        let name = ["train", "good", "bad"][self.below(3)];
        if let Some(job) = self.find(name)
            && self.world.command(Body::KeepRun(job)).into_result().is_err()
        {
            return;
        }
        let uid = Uid(format!("{:08x}-{name}", self.runs.len()));
        let mut create = self.world.new_job(name, &Shape::ddp(0));
        create.uid = uid.clone();
        create.submit_dir = Some(FOLDER.into());
        self.world.submit_job(create).unwrap();
        self.world.command(Body::RecordCode(Box::new(RecordCode {
            job: uid,
            code: self.config.to_string(),
            commit: None,
            left_out: LeftOut::default(),
            links_out: Vec::new(),
        })));

        let job = self.find(name).unwrap();
        let name = format!("{name}@{}", self.world.state.job(job).unwrap().run_number().0);
        let has_own_path = self.below(3) == 0;
        let is_python = self.below(4) > 0;
        self.runs.push(Run {
            job,
            name,
            model: if has_own_path { format!("{}.pt", self.runs.len()) } else { "best.pt".into() },
            is_python,
            stage: Stage::Submitted,
            node: NodeId(0),
            started: i64::MAX,
            ended: None,
            config_at_start: 0,
            config_read: None,
            journal: Vec::new(),
            output: None,
            copy: None,
        });
    }

    fn back_up_or_restore(&mut self) {
        let Some((state, runs)) = self.backup.take() else {
            self.backup = Some((self.world.state.clone(), self.runs.len()));
            return;
        };
        self.world.follower = state.clone();
        self.world.state = state;
        self.lost.extend(runs..self.runs.len());
        let restore = Restore { taken: self.world.now, after_epoch: self.world.state.epoch() };
        self.world.now.0 += 1000;
        self.world.command(Body::Restore(restore)).into_result().unwrap();
    }

    fn advance(&mut self, index: usize) {
        let skips_model = self.below(8) == 0;
        let run = &mut self.runs[index];
        match run.stage {
            Stage::Submitted | Stage::Ended => {}
            Stage::Started => {
                let copy = (self.config > run.started).then(|| self.config.to_string());
                run.note(&format!("read {} {CONFIG}", copy.unwrap_or_default()));
                run.config_read = Some(self.config);
                run.stage = Stage::HasRead;
            }
            Stage::HasRead if !skips_model => {
                run.note(&format!("write {} {FOLDER}/{}", self.now, run.model));
                self.models.insert(run.model.clone(), (index, self.now));
                run.stage = Stage::HasWritten;
            }
            Stage::HasRead | Stage::HasWritten => self.end(index),
        }
    }

    /// Does what the node does at the end of a run.
    fn end(&mut self, index: usize) {
        let has_room = self.below(4) > 0;
        let run = &self.runs[index];
        let journal = Journal::parse(&run.journal);
        let Role::Code { version, is_certain } =
            journal.role_of(Path::new(CONFIG), false, self.config > run.started)
        else {
            panic!("the settings are no output");
        };
        let code = match version {
            Version::AtStart => run.config_at_start.to_string(),
            Version::Copy(name) => name,
        };

        let others = self.runs.iter().filter(|it| it.job != run.job && it.node == run.node);
        let rivals = Vec::from_iter(others.map(|it| Rival {
            started_ns: it.started,
            ended_ns: it.ended,
            journal: Journal::parse(&it.journal),
            places: vec!["".into()],
        }));
        let mut outputs = Vec::new();
        for (path, (_, modified_ns)) in self.models.iter().filter(|(_, it)| it.1 >= run.started) {
            let absolute = PathBuf::from(FOLDER).join(path);
            if let Some(writer) = journal.writer_of(&absolute, *modified_ns, false, &rivals) {
                let is_kept = has_room && writer != Writer::Contested;
                let path = path.clone();
                let modified_ns = *modified_ns;
                outputs.push(Output {
                    path,
                    files: None,
                    link: None,
                    size: 1,
                    modified_ns,
                    writer,
                    is_kept,
                });
            }
        }

        let run = &mut self.runs[index];
        run.output = outputs.iter().find(|it| it.path == run.model).cloned();
        run.copy = self.models.get(&run.model).map(|(writer, _)| *writer);
        run.stage = Stage::Ended;
        run.ended = Some(self.now);
        let fence = self.world.state.replica(run.replica()).unwrap().fence;
        let observation = Observation {
            generation: fence.generation,
            is_code_final: true,
            uncertain: (!is_certain).then(|| "config.json".to_owned()).into_iter().collect(),
            outputs: Some(outputs),
            ..Observation::default()
        };
        let report = Reported::Run(Box::new(ObservedRun { code: Some(code), observation }));
        self.world.report(run.node, run.replica(), fence, report);
        self.world.end(run.replica(), ExitStatus::Code(0));
    }

    /// Returns the run whose model a reader delivers without a doubt about its writer.
    fn fetch(&self, run: &Run, name: &str) -> Option<usize> {
        let state = &self.world.state;
        let job = state.job(run.job)?;
        if !state.list_decides(job, name, &run.model) {
            state.check_without_list(job, name, &run.model).ok()?;
        }
        let live = self.models.get(&run.model).copied();
        let Some(ended) = state.ended_run(run.job) else { return Some(live?.0) };

        let output = run.output.as_ref().filter(|it| it.writer.is_own())?;
        if ended.has_unseen_rival {
            return None;
        }
        let intact = live.filter(|(_, modified_ns)| *modified_ns == output.modified_ns);
        if output.is_kept { run.copy } else { Some(intact?.0) }
    }

    fn check(&mut self) {
        let mut faults = BTreeSet::new();
        for (index, run) in self.runs.iter().enumerate().filter(|it| !self.lost.contains(&it.0)) {
            let Some(job) = self.find(&run.name) else { continue };
            if job != run.job {
                faults.insert(Fault::ReusedName);
            }
            if job != run.job || run.ended.is_none() {
                continue;
            }

            let plain = run.name.split('@').next().filter(|name| self.find(name) == Some(job));
            for name in plain.into_iter().chain([run.name.as_str()]) {
                match self.fetch(run, name) {
                    Some(writer) if writer != index => drop(faults.insert(Fault::OtherRunsModel)),
                    fetched => self.fetched += usize::from(fetched.is_some()),
                }
            }

            // A reader of the folder itself is refused once the model is overwritten.
            let state = &self.world.state;
            let last_writer = self.models.get(&run.model).map(|(writer, _)| *writer);
            if run.output.as_ref().is_some_and(|it| it.writer.is_own())
                && last_writer.is_some_and(|it| it != index && self.runs[it].ended.is_some())
                && self.runs[last_writer.unwrap()].output.is_some()
                && self.lost.is_empty()
                && !state.ended_run(job).is_some_and(|it| it.has_unseen_rival)
                && state.check_without_list(state.job(job).unwrap(), "", &run.model).is_ok()
            {
                faults.insert(Fault::OtherRunsModel);
            }

            // A repetition runs this code, and a comparison calls two runs equal if it is.
            let code = state.tables().provenances.get(&job).and_then(|it| it.code_that_ran());
            let is_named = state.observation(job).is_some_and(|it| !it.uncertain.is_empty());
            assert!(!(is_named && run.is_python), "the settings of {} were observed", run.name);
            if !is_named && code != run.config_read.map(|it| it.to_string()).as_deref() {
                faults.insert(Fault::FalseSettings);
            }
        }
        self.faults.extend(faults);
    }
}

/// Returns the first seed with each fault, and how many models were fetched.
fn explore(seeds: u64) -> (BTreeMap<Fault, u64>, usize) {
    let mut faults = BTreeMap::new();
    let mut fetched = 0;
    for seed in 1..=seeds {
        let mut history = History::new(seed);
        for step in 1..=STEPS_OF_HISTORY {
            history.step();
            if step.is_multiple_of(10) {
                history.check();
            }
        }
        for fault in history.faults {
            faults.entry(fault).or_insert(seed);
        }
        fetched += history.fetched;
    }
    (faults, fetched)
}

fn assert_true_records(seeds: u64) {
    let (faults, fetched) = explore(seeds);
    assert_eq!(faults, BTreeMap::new());
    assert!(fetched as u64 > seeds, "refusing everything is no solution: {fetched}");
}

#[test]
fn a_run_is_what_its_record_says() {
    assert_true_records(300);
}

#[test]
#[ignore = "long: 10,000 histories"]
fn a_run_is_what_its_record_says_in_many_histories() {
    assert_true_records(10_000);
}
