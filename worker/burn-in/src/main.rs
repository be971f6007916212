//! L3: repeats one training step on every device of a node, and compares its gradients bit for bit.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use tch::{Cuda, Device, Kind, Tensor};
use xxhash_rust::xxh3::Xxh3;

const LAYER_COUNT: usize = 4;

/// Repeats one training step on every GPU, and compares its gradients bit for bit. Prints a line of
/// JSON for each device; the exit code is 1 if gradients differ.
#[derive(Debug, Parser)]
struct Args {
    /// How long to run the test.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// The number of rows and columns of the matrices.
    #[arg(long, default_value_t = 2048, value_parser = clap::value_parser!(i64).range(1..=16_384))]
    size: i64,
    /// The digest of a good node with the same hardware, libraries and size. [default: that of the
    /// first device]
    #[arg(long, value_name = "DIGEST", value_parser = |text: &str| u64::from_str_radix(text, 16))]
    expect: Option<u64>,
    /// Test the processor instead of the GPUs.
    #[arg(long)]
    cpu: bool,
}

/// A small network and its batch on one device.
struct Workload {
    batch: Tensor,
    weights: Vec<Tensor>,
}

impl Workload {
    fn new(device: Device, size: i64) -> Self {
        // Generate the values on the CPU, so that all devices start with the same bits.
        tch::manual_seed(0);
        let matrix = || Tensor::randn([size, size], (Kind::Float, Device::Cpu));
        let weight = |_| (matrix() / (size as f64).sqrt()).to(device).set_requires_grad(true);
        Self { batch: matrix().to(device), weights: (0..LAYER_COUNT).map(weight).collect() }
    }

    /// Runs the step and hashes its gradients.
    fn digest(&self) -> u64 {
        let layer = |input: Tensor, weight| input.matmul(weight).tanh();
        let output = self.weights.iter().fold(self.batch.shallow_clone(), layer);
        let loss = output.square().mean(Kind::Float);
        let mut hash = Xxh3::new();
        for gradient in Tensor::run_backward(&[loss], &self.weights, false, false) {
            let mut bytes = vec![0; gradient.numel() * size_of::<f32>()];
            gradient.copy_data_u8(&mut bytes, gradient.numel());
            hash.update(&bytes);
        }
        hash.digest()
    }

    /// Repeats the step until `duration` has passed or a digest differs. Returns whether all
    /// digests matched.
    fn repeat(&self, expected: u64, duration: Duration) -> bool {
        let start_time = Instant::now();
        let mut steps = 1;
        let mut digest = self.digest();
        while digest == expected && start_time.elapsed() < duration {
            (steps, digest) = (steps + 1, self.digest());
        }
        let device = self.batch.device();
        let passed = digest == expected;
        println!(
            r#"{{"device":"{device:?}","steps":{steps},"digest":"{digest:016x}","passed":{passed}}}"#
        );
        passed
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    let devices: Vec<Device> = if args.cpu {
        vec![Device::Cpu]
    } else {
        (0..Cuda::device_count() as usize).map(Device::Cuda).collect()
    };
    let steps: Vec<Workload> =
        devices.iter().map(|device| Workload::new(*device, args.size)).collect();
    let Some(first) = steps.first() else {
        eprintln!(
            "error: libtorch sees no GPU; set LD_PRELOAD=libtorch_cuda.so, or test the processor \
             with --cpu"
        );
        return ExitCode::from(2);
    };
    let expected = args.expect.unwrap_or_else(|| first.digest());
    eprintln!("testing {devices:?} for {} s against {expected:016x}", args.seconds);
    let duration = Duration::from_secs(args.seconds);
    let passed = std::thread::scope(|scope| {
        let start = |step: Workload| scope.spawn(move || step.repeat(expected, duration));
        let threads: Vec<_> = steps.into_iter().map(start).collect();
        threads.into_iter().filter_map(|thread| thread.join().ok()).filter(|passed| *passed).count()
    });
    ExitCode::from(u8::from(passed < devices.len()))
}
