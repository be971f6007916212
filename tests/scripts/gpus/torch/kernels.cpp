// Stands in for the functions with which nvcc's code registers and launches kernels. Only the
// kernel of `torch.cuda._sleep` runs, because operators.cpp replaces the callers of the others.
#include "device.h"

#include <thread>

using namespace simulator;

namespace {

// Only the names of kernels are known. They are registered before `main`.
std::map<const void *, const char *> &kernel_names() {
    static auto &names = *new std::map<const void *, const char *>;
    return names;
}

cudaError_t launch_kernel(const void *kernel, void **arguments, cudaStream_t stream) {
    auto found = kernel_names().find(kernel);
    std::string name = found == kernel_names().end() ? "unknown" : found->second;
    if (name.find("spin_kernel") != name.npos) {
        // `torch.cuda._sleep(cycles)`, at 1 GHz.
        std::chrono::nanoseconds duration(*(int64_t *)arguments[0]);
        launch(stream, [=] { std::this_thread::sleep_for(duration); });
        return cudaSuccess;
    }
    fprintf(stderr, "simulated GPUs: cannot compute the kernel %.200s\n", name.c_str());
    return record_error(cudaErrorNoKernelImageForDevice);
}

struct LaunchConfiguration {
    dim3 grid, block;
    size_t shared_bytes;
    cudaStream_t stream;
};

thread_local LaunchConfiguration configuration;

} // namespace

extern "C" {

void **__cudaRegisterFatBinary(void *) {
    return new void *;
}

void __cudaRegisterFatBinaryEnd(void **) {}

void __cudaUnregisterFatBinary(void **) {}

void __cudaRegisterVar(void **, ...) {}

void __cudaRegisterFunction(void **, const char *kernel, char *, const char *name, ...) {
    kernel_names()[kernel] = name;
}

unsigned __cudaPushCallConfiguration(dim3 grid, dim3 block, size_t shared_bytes,
                                     cudaStream_t stream) {
    configuration = {grid, block, shared_bytes, stream};
    return 0;
}

cudaError_t __cudaPopCallConfiguration(dim3 *grid, dim3 *block, size_t *shared_bytes,
                                       cudaStream_t *stream) {
    *grid = configuration.grid;
    *block = configuration.block;
    *shared_bytes = configuration.shared_bytes;
    *stream = configuration.stream;
    return cudaSuccess;
}

cudaError_t __cudaGetKernel(const void **handle, const void *kernel) {
    *handle = kernel;
    return cudaSuccess;
}

cudaError_t cudaLaunchKernel(const void *kernel, dim3, dim3, void **arguments, size_t,
                             cudaStream_t stream) {
    ENTER(true);
    return launch_kernel(kernel, arguments, stream);
}

cudaError_t __cudaLaunchKernel(const void *kernel, dim3 grid, dim3 block, void **arguments,
                               size_t bytes, cudaStream_t stream) {
    return cudaLaunchKernel(kernel, grid, block, arguments, bytes, stream);
}

cudaError_t cudaLaunchKernelExC(const cudaLaunchConfig_t *launch, const void *kernel,
                                void **arguments) {
    return cudaLaunchKernel(kernel, launch->gridDim, launch->blockDim, arguments, 0,
                            launch->stream);
}

} // extern "C"
