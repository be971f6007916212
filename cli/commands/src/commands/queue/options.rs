//! The options of a queue, which `muster queue` and `muster team` share.

use clap::{Args, ValueEnum};
use muster_kinds::queues::{GpuQuotas, QueueChange, Setting};
use muster_launch::bytes::{Units, quantity};
use muster_model::annotations::{
    DEFAULT_RUN_TIME, MAX_GPUS_PER_USER, MAX_RUN_TIME, MAX_RUNNING_JOBS_PER_USER,
    MAX_WAITING_JOBS_PER_USER, ValueType, duration,
};
use muster_model::{Quantity, ResourceName};

use crate::exit::Failure;

/// The settings of a queue. Those that are not given stay as they are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct QueueOptions {
    /// The team's guaranteed GPU quota: a number, or one per model, as in H100=8,A100=4. MODEL=none
    /// removes a model, and any=N replaces all models.
    #[arg(long, value_name = "N|MODEL=N,...", value_parser = gpus)]
    pub(crate) gpus: Option<Gpus>,
    /// The team's guaranteed CPU quota, in cores. [default: unlimited]
    #[arg(long, value_name = "N", value_parser = cores)]
    cpus: Option<u64>,
    /// The team's guaranteed memory quota, such as 512Gi. [default: unlimited]
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    memory: Option<u64>,
    /// The group of queues that lend each other their unused quota. A new team has none. For
    /// `muster queue create`: [default: shared]
    #[arg(long, value_name = "NAME")]
    cohort: Option<String>,
    /// Neither borrow nor lend.
    #[arg(long, conflicts_with_all = ["cohort", "borrow", "lend", "weight"])]
    no_cohort: bool,
    /// Borrow at most this many GPUs of each model. [default: all that are unused]
    #[arg(long, value_name = "N")]
    borrow: Option<u64>,
    /// Lend at most this many GPUs of each model. [default: all that are unused]
    #[arg(long, value_name = "N")]
    lend: Option<u64>,
    /// The team's fair share of the cohort's unused quota, relative to the other teams. [default:
    /// 1]
    #[arg(long, value_name = "NUMBER")]
    weight: Option<String>,
    /// Which borrowers, and which jobs outside all queues, a job within the quota may preempt.
    /// [default: any]
    #[arg(long, value_name = "JOBS", value_enum)]
    reclaim: Option<Reclaim>,
    /// The time limit of a job that sets none, such as 4h.
    #[arg(long, value_name = "TIME", value_parser = time)]
    default_run_time: Option<String>,
    /// The longest time limit that a job may have, such as 2d.
    #[arg(long, value_name = "TIME", value_parser = time)]
    max_run_time: Option<String>,
    /// How many GPUs one user may hold in the queue.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_gpus_per_user: Option<u32>,
    /// How many jobs one user may run in the queue.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_running_jobs_per_user: Option<u32>,
    /// How many jobs of one user may wait in the queue.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_waiting_jobs_per_user: Option<u32>,
    /// Reset these options to their defaults.
    #[arg(long, value_name = "OPTION,...", value_enum, value_delimiter = ',')]
    unset: Vec<Optional>,
}

/// The value of `--gpus`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Gpus {
    Total(u64),
    AnyModel(u64),
    ByModel(Vec<NamedModel>),
}

/// The quota of a model as the user has named it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NamedModel {
    pub(crate) name: String,
    /// `None` removes the model.
    pub(crate) count: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Reclaim {
    Any,
    LowerPriority,
    Never,
}

/// The options that `--unset` accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Optional {
    Cpus,
    Memory,
    Borrow,
    Lend,
    Weight,
    DefaultRunTime,
    MaxRunTime,
    MaxGpusPerUser,
    MaxRunningJobsPerUser,
    MaxWaitingJobsPerUser,
}

impl QueueOptions {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn has_quota(&self) -> bool {
        self.gpus.is_some() || self.cpus.is_some() || self.memory.is_some()
    }

    /// Returns the options with this cohort, unless they say which one to use.
    pub(super) fn or_in_cohort(&self, cohort: &str) -> Self {
        let mut options = self.clone();
        if !options.no_cohort {
            options.cohort.get_or_insert_with(|| cohort.to_owned());
        }
        options
    }

    /// Returns the change that the options make. `gpus` is `--gpus` with its models resolved.
    pub(super) fn change(&self, gpus: Option<GpuQuotas>) -> Result<QueueChange, Failure> {
        let text = |count: Option<u32>| count.map(|count| count.to_string());
        let mut change = QueueChange { gpus, ..QueueChange::default() };
        for (key, option, value) in [
            (DEFAULT_RUN_TIME, Optional::DefaultRunTime, self.default_run_time.clone()),
            (MAX_RUN_TIME, Optional::MaxRunTime, self.max_run_time.clone()),
            (MAX_GPUS_PER_USER, Optional::MaxGpusPerUser, text(self.max_gpus_per_user)),
            (
                MAX_RUNNING_JOBS_PER_USER,
                Optional::MaxRunningJobsPerUser,
                text(self.max_running_jobs_per_user),
            ),
            (
                MAX_WAITING_JOBS_PER_USER,
                Optional::MaxWaitingJobsPerUser,
                text(self.max_waiting_jobs_per_user),
            ),
        ] {
            change.annotations.insert(key, self.setting(option, value)?);
        }

        change.amounts.insert(ResourceName::cpu(), self.setting(Optional::Cpus, self.cpus)?);
        change.amounts.insert(ResourceName::memory(), self.setting(Optional::Memory, self.memory)?);
        change.borrow = self.setting(Optional::Borrow, self.borrow)?;
        change.lend = self.setting(Optional::Lend, self.lend)?;
        change.weight = self.setting(Optional::Weight, self.weight.clone())?;
        change.cohort = match &self.cohort {
            Some(cohort) => Setting::Set(cohort.clone()),
            None if self.no_cohort => Setting::Unset,
            None => Setting::Keep,
        };
        change.reclaim = self.reclaim.map(|reclaim| match reclaim {
            Reclaim::Any => "Any",
            Reclaim::LowerPriority => "LowerPriority",
            Reclaim::Never => "Never",
        });
        Ok(change)
    }

    fn setting<T>(&self, option: Optional, value: Option<T>) -> Result<Setting<T>, Failure> {
        if !self.unset.contains(&option) {
            return Ok(value.map_or(Setting::Keep, Setting::Set));
        }
        if value.is_some() {
            let name = option.to_possible_value().map(|value| value.get_name().to_owned());
            let name = name.unwrap_or_default();
            return Err(Failure::usage(format!("use either --{name} or --unset {name}")));
        }
        Ok(Setting::Unset)
    }
}

fn gpus(text: &str) -> Result<Gpus, String> {
    const USAGE: &str = "write a whole number, or one for each model, as in H100=8,A100=4";
    if let Ok(count) = text.parse() {
        return Ok(Gpus::Total(count));
    }

    let mut models = Vec::new();
    for item in text.split(',') {
        let (name, count) = item.split_once('=').ok_or(USAGE)?;
        let count = if count == "none" { None } else { Some(count.parse().or(Err(USAGE))?) };
        if name.trim().is_empty() {
            return Err(USAGE.to_owned());
        }
        models.push(NamedModel { name: name.trim().to_owned(), count });
    }

    match &models[..] {
        [NamedModel { name, count: Some(count) }] if name == "any" => Ok(Gpus::AnyModel(*count)),
        _ if models.iter().any(|model| model.name == "any") => {
            Err("any=N needs a number, and cannot be combined with models".to_owned())
        }
        _ => Ok(Gpus::ByModel(models)),
    }
}

fn cores(text: &str) -> Result<u64, String> {
    amount(&ResourceName::cpu(), text)
}

fn bytes(text: &str) -> Result<u64, String> {
    let text = quantity(text, Units::Kubernetes).map_err(|error| error.to_string())?;
    amount(&ResourceName::memory(), &text)
}

fn amount(resource: &ResourceName, text: &str) -> Result<u64, String> {
    let quantity = text.parse::<Quantity>().map_err(|error| format!("the quantity {error}"))?;
    resource.amount(quantity).ok_or_else(|| "it is negative or too large".to_owned())
}

fn time(text: &str) -> Result<String, String> {
    duration(text).map(|_| text.to_owned()).ok_or_else(|| format!("use {}", ValueType::Duration))
}
