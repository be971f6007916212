// Stands in for the functions of CUDA's driver that torch calls.
#include "device.h"

#include <cuda.h>
#include <dlfcn.h>

using namespace simulator;

extern "C" {

cudaError_t cudaGetDriverEntryPointByVersion(const char *name, void **function, unsigned,
                                             unsigned long long,
                                             cudaDriverEntryPointQueryResult *status) {
    // Torch looks up many functions at once, and needs all of them to exist.
    *function = dlsym(RTLD_DEFAULT, name) ?: (void *)+[] { return CUDA_ERROR_NOT_SUPPORTED; };
    if (status) {
        *status = cudaDriverEntryPointSuccess;
    }
    return cudaSuccess;
}
#if CUDART_VERSION < 13000
cudaError_t cudaGetDriverEntryPoint(const char *name, void **function, unsigned long long flags,
                                    cudaDriverEntryPointQueryResult *status) {
    return cudaGetDriverEntryPointByVersion(name, function, CUDART_VERSION, flags, status);
}
#endif
CUresult cuInit(unsigned) {
    return CUresult(enter(__func__, false));
}

CUresult cuDriverGetVersion(int *version) {
    *version = CUDART_VERSION;
    return CUDA_SUCCESS;
}

CUresult cuGetErrorString(CUresult error, const char **text) {
    *text = cudaGetErrorString(cudaError_t(error));
    return CUDA_SUCCESS;
}

CUresult cuDeviceGetCount(int *count) {
    ENTER_DRIVER();
    *count = state->cards.size();
    return CUDA_SUCCESS;
}

CUresult cuDeviceGet(CUdevice *device, int index) {
    ENTER_DRIVER();
    *device = index;
    return is_device(index) ? CUDA_SUCCESS : CUDA_ERROR_INVALID_DEVICE;
}

CUresult cuDeviceGetAttribute(int *value, CUdevice_attribute attribute, CUdevice device) {
    return CUresult(cudaDeviceGetAttribute(value, cudaDeviceAttr(attribute), device));
}

CUresult cuDevicePrimaryCtxGetState(CUdevice device, unsigned *flags, int *is_active) {
    ENTER_DRIVER();
    if (!is_device(device)) {
        return CUDA_ERROR_INVALID_DEVICE;
    }
    *flags = 0;
    *is_active = card_of(device).has_context;
    return CUDA_SUCCESS;
}

CUresult cuDevicePrimaryCtxRetain(CUcontext *context, CUdevice device) {
    ENTER_DRIVER();
    create_context(device);
    *context = CUcontext(uintptr_t(device + 1));
    return CUDA_SUCCESS;
}

CUresult cuCtxGetCurrent(CUcontext *context) {
    ENTER_DRIVER();
    *context = CUcontext(uintptr_t(has_current_context ? current_device + 1 : 0));
    return CUDA_SUCCESS;
}

CUresult cuCtxSetCurrent(CUcontext context) {
    ENTER_DRIVER();
    if ((has_current_context = context)) {
        current_device = uintptr_t(context) - 1;
    }
    return CUDA_SUCCESS;
}

} // extern "C"
