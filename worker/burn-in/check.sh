#!/bin/sh
# Lints and tests the crate against the libtorch of a wheel, without most of its CUDA libraries.
set -eu
cd "$(dirname "$0")/../.."
wheels=${MUSTER_TEST_CACHE:-$PWD/target/test-envs}/libtorch-2.16.0
[ -d "$wheels/torch" ] || python3 -m pip install --quiet --no-deps --no-compile --target "$wheels" \
    torch==2.16.0 'nvidia-cuda-runtime==13.0.*' 'nvidia-cuda-cupti==13.0.*'
export LIBTORCH="$wheels/torch" LD_LIBRARY_PATH="$wheels/torch/lib:$wheels/nvidia/cu13/lib"
cargo test --package muster-burn-in --features torch
cargo clippy --package muster-burn-in --features torch --all-targets -- --deny warnings
