#!/usr/bin/env bash
# Usage: build.sh TORCH FOLDER
#
# Builds the simulated GPUs for the CUDA build of torch whose package is the folder TORCH. This
# needs g++ 12 or newer, and binutils. The headers come from the wheels that torch depends on.
set -euo pipefail
sources=$(dirname "$(realpath "$0")")
torch=$1
packages=$(dirname "$torch")
mkdir -p "$2"
out=$(realpath "$2")

flags=(-std=c++23 -fPIC -shared -Wall -Wno-deprecated-declarations)
for folder in "$packages"/nvidia/{cu13,cuda_runtime,cuda_nvcc,cuda_cccl,nccl} "$torch"; do
    if [ -d "$folder/include" ]; then
        flags+=(-isystem "$folder/include")
    fi
done
# Without nvcc's wheel, only Triton's has the folder crt/.
flags+=(-idirafter "$packages/triton/backends/nvidia/include")

g++ "${flags[@]}" -O1 "$sources"/{account,device,driver,kernels,nccl,runtime}.cpp -pthread -ldl \
    -Wl,-soname,libcuda.so.1,-z,nodelete,-z,defs -o "$out/libcuda.so.1"
g++ "${flags[@]}" "$sources/operators.cpp" "$out/libcuda.so.1" -L"$torch/lib" \
    -lc10 -lc10_cuda -ltorch_cpu -o "$out/operators.so"

# An environment may leave out cuBLAS, cuDNN and the like. Functions that fail take their place.
libraries=("$torch"/lib/*.so)
needed=$(readelf -d "${libraries[@]}" | grep -oP 'NEEDED.*\[\Klib(cu|nv)[^]]*' | sort -u)
for name in $needed; do
    if [ -e "$out/$name" ] || compgen -G "$packages/nvidia/*/lib/$name" >/dev/null; then
        continue
    fi
    version=$name
    if [[ $name == libnvshmem* ]]; then
        version=NVSHMEM
    fi
    echo "$version { global: *; };" >"$out/versions"
    # 801 is cudaErrorNotSupported.
    nm -D -u "${libraries[@]}" |
        grep -oP " U \K(\w+(?=@$version\$)|(cuFile|cusparseLt)\w+\$)" | sort -u |
        sed 's/.*/int &(void) { dprintf(2, "simulated GPUs: & is missing\\n"); return 801; }/' |
        gcc -shared -fPIC -include stdio.h -x c - -o "$out/$name" \
            -Wl,-soname,"$name",--version-script,"$out/versions"
done
