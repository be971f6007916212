//! The commands, one file each.

mod account;
mod agent;
mod apply;
mod backup;
mod checkpoints;
mod coordinator;
mod cp;
mod debug;
mod delete;
mod describe;
mod disk;
mod doctor;
mod down;
mod edit;
mod env;
mod examples;
mod exec;
mod experiment;
mod explain;
mod folder;
mod follow;
mod get;
mod git;
mod images;
mod inference;
mod interrupts;
mod kubeconfig;
mod login;
mod logs;
mod members;
mod node_options;
mod nodes;
mod notebook;
mod objects;
mod pipeline;
mod printed;
mod queue;
mod reopen;
mod retention;
mod rsh;
mod run;
mod run_as;
mod runs;
mod scale;
mod serve;
mod stacks;
mod status;
mod submit;
mod suspend;
mod team;
mod token;
mod top;
mod training;
mod up;
mod usage;
mod version;
mod wait;
mod web;

use std::process::ExitCode;

use clap::CommandFactory;

use crate::args::{Cli, Command, ExperimentCommand};
use crate::exit::Failure;

/// Runs a command.
pub(crate) fn run(cli: Cli) -> Result<ExitCode, Failure> {
    let global = cli.global;
    match cli.command {
        Command::Up(args) => up::run(&global, &args),
        Command::Down => down::run(&global),
        Command::Coordinator(args) => coordinator::run(&global, &args),
        Command::Agent(args) => agent::run(&global, args),
        Command::Env(args) => env::run(&global, args.command),
        Command::Disk(output) => disk::run(&global, output.output),
        Command::Doctor(output) => doctor::run(&global, output.output),
        Command::Examples(args) => examples::run(&args),
        Command::Version(output) => version::run(output.output),
        Command::Completions { shell } => {
            let mut command = Cli::command();
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command, "muster", &mut script);
            // A closed pipe is not an error.
            let _ = std::io::Write::write_all(&mut std::io::stdout(), &script);
            Ok(ExitCode::SUCCESS)
        }
        Command::Run(args) => client(run::run(&global, &args)),
        Command::Serve(args) => client(serve::run(&global, &args)),
        Command::Apply(args) => client(apply::run(&global, &args)),
        Command::Get(args) => client(get::run(&global, &args)),
        Command::Describe(args) => client(describe::run(&global, &args)),
        Command::Experiment(ExperimentCommand::Plot(args)) => {
            client(experiment::plot(&global, &args))
        }
        Command::Experiment(ExperimentCommand::Export(args)) => {
            client(experiment::export(&global, &args))
        }
        Command::Experiment(ExperimentCommand::Serve(args)) => {
            client(experiment::serve(&global, &args))
        }
        Command::Pipeline(command) => client(pipeline::run(&global, command)),
        Command::Exec(args) => client(exec::run(&global, &args)),
        Command::Cp(args) => client(cp::run(&global, &args)),
        Command::Logs(args) => client(logs::run(&global, &args)),
        Command::Top(args) => client(top::run(&global, &args)),
        Command::Queue(args) => queue::run(&global, &args),
        Command::Usage(args) => client(usage::run(&global, &args)),
        Command::Web(args) => client(web::run(&global, &args)),
        Command::Delete(args) => client(delete::run(&global, &args)),
        Command::Suspend(args) => client(suspend::run(&global, &args, true)),
        Command::Resume(args) => client(suspend::run(&global, &args, false)),
        Command::Scale(args) => client(scale::run(&global, &args)),
        Command::Checkpoint(args) => client(checkpoints::save(&global, &args)),
        Command::Checkpoints(command) => client(checkpoints::run(&global, command)),
        Command::Stacks(args) => client(stacks::run(&global, &args)),
        Command::Wait(args) => client(wait::run(&global, &args)),
        Command::Explain(args) => match explain::page(&args.what) {
            Some(page) => {
                crate::output::line(page.trim_end());
                Ok(ExitCode::SUCCESS)
            }
            None => client(explain::run(&global, &args)),
        },
        Command::Retention(args) => client(retention::run(&global, &args)),
        Command::Backup(args) => client(backup::backup(&global, &args)),
        Command::Restore(args) => backup::restore(&global, &args),
        Command::Notebook(args) => client(notebook::run(&global, &args)),
        Command::Team(args) => client(team::run(&global, &args)),
        Command::Account(args) => client(account::run(&global, &args)),
        Command::Token(args) => client(token::run(&global, &args)),
        Command::Kubeconfig(args) => kubeconfig::run(&global, &args),
        Command::Login(args) => client(login::login(&global, &args)),
        Command::Logout => login::logout(),
        Command::Whoami(output) => client(login::who_am_i(&global, output.output)),
        Command::Members(args) => client(members::run(&global, &args)),
        Command::Nodes(args) => client(nodes::run(&global, &args)),
        Command::Debug(args) => client(debug::run(&global, &args)),
        Command::Status(output) => client(status::run(&global, output.output)),
    }
}

/// Runs `muster rsh` with its arguments.
pub(crate) fn rsh(words: Vec<String>) -> Result<ExitCode, Failure> {
    client(rsh::run(words))
}

/// Runs a client command.
fn client(command: impl Future<Output = Result<ExitCode, Failure>>) -> Result<ExitCode, Failure> {
    let runtime = muster_service::current_thread_runtime()?;
    let result = runtime.block_on(command);
    // Do not wait for reads of standard input or for spinners.
    runtime.shutdown_background();
    result
}
