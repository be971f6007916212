// Stands in for CUDA's runtime: errors, devices, memory, streams and events.
#include "device.h"

#include <sys/mman.h>

#include <cstring>

using namespace simulator;

namespace {

Allocation allocation_of(const void *pointer) {
    std::lock_guard lock(state->mutex);
    auto next = state->allocations.upper_bound((const char *)pointer);
    if (next != state->allocations.begin() && (--next)->first + next->second.size > pointer) {
        return next->second;
    }
    return {0, cudaInvalidDeviceId, cudaMemoryTypeUnregistered};
}

cudaError_t allocate(void **pointer, size_t size, cudaMemoryType type) {
    *pointer = nullptr;
    bool is_on_device = type == cudaMemoryTypeDevice;
    if (is_on_device && used_bytes(state->cards[current_device]) + size > card_memory()) {
        return record_error(cudaErrorMemoryAllocation);
    }
    if (!size) {
        return cudaSuccess;
    }
    void *memory = mmap(nullptr, size, PROT_READ | PROT_WRITE,
                        MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (memory == MAP_FAILED) {
        return record_error(cudaErrorMemoryAllocation);
    }
    count(is_on_device ? "bytes allocated on devices" : "bytes pinned", size);
    std::lock_guard lock(state->mutex);
    state->allocations[(char *)(*pointer = memory)] = {size, current_device, type};
    if (is_on_device) {
        add_used_bytes(current_device, size);
    }
    return cudaSuccess;
}

// Like the real calls, this waits for the device.
cudaError_t release(void *pointer) {
    Allocation found = allocation_of(pointer);
    if (!found.size) {
        return record_error(pointer ? cudaErrorInvalidValue : cudaSuccess);
    }
    count("synchronizations");
    synchronize_device(found.device);
    std::lock_guard lock(state->mutex);
    state->allocations.erase((char *)pointer);
    if (found.type == cudaMemoryTypeDevice) {
        add_used_bytes(found.device, -found.size);
    }
    munmap(pointer, found.size);
    return cudaSuccess;
}

cudaError_t copy(void *to, const void *from, size_t size, cudaStream_t stream) {
    cudaMemoryType target = allocation_of(to).type, source = allocation_of(from).type;
    auto side = [](cudaMemoryType type) {
        return std::string(type == cudaMemoryTypeDevice ? "device" : "host");
    };
    count("copies from " + side(source) + " to " + side(target));
    count("bytes from " + side(source) + " to " + side(target), size);
    if (source == cudaMemoryTypeUnregistered) {
        std::string staged((const char *)from, size);
        run_in_order(stream,
                     [to, staged = std::move(staged)] { staged.copy((char *)to, staged.size()); });
    } else {
        run_in_order(stream, [=] { memmove(to, from, size); });
    }
    if (target != cudaMemoryTypeUnregistered) {
        return cudaSuccess;
    }
    count("synchronizations");
    return synchronize(resolve_stream(stream));
}

const std::map<cudaError_t, const char *> &error_texts() {
    static auto &texts = *new std::map<cudaError_t, const char *>{
        {cudaSuccess, "no error"},
        {cudaErrorInvalidValue, "invalid argument"},
        {cudaErrorMemoryAllocation, "out of memory"},
        {cudaErrorInitializationError, "initialization error"},
        {cudaErrorNoDevice, "no CUDA-capable device is detected"},
        {cudaErrorInvalidDevice, "invalid device ordinal"},
        {cudaErrorNoKernelImageForDevice,
         "no kernel image is available for execution on the device"},
        {cudaErrorNotReady, "device not ready"},
        {cudaErrorAssert, "device-side assert triggered"},
        {cudaErrorNotSupported, "operation not supported by the simulated GPUs"},
    };
    return texts;
}

} // namespace

extern "C" {

// Errors and versions

cudaError_t cudaGetLastError() {
    return std::exchange(last_error, cudaSuccess);
}

cudaError_t cudaPeekAtLastError() {
    return last_error;
}

const char *cudaGetErrorString(cudaError_t error) {
    return error_texts().contains(error) ? error_texts().at(error) : "unknown error";
}

const char *cudaGetErrorName(cudaError_t error) {
    return cudaGetErrorString(error);
}

cudaError_t cudaDriverGetVersion(int *version) {
    *version = CUDART_VERSION;
    return cudaSuccess;
}

cudaError_t cudaRuntimeGetVersion(int *version) {
    *version = CUDART_VERSION;
    return cudaSuccess;
}

// Devices

cudaError_t cudaGetDeviceCount(int *count) {
    *count = 0;
    ENTER(false);
    load_operators();
    *count = state->cards.size();
    return cudaSuccess;
}

cudaError_t cudaGetDevice(int *device) {
    ENTER(false);
    *device = current_device;
    return cudaSuccess;
}

// Since CUDA 12, this creates the context.
cudaError_t cudaSetDevice(int device) {
    ENTER(false);
    CHECK_DEVICE(device);
    create_context(current_device = device);
    return cudaSuccess;
}

cudaError_t cudaGetDeviceProperties(cudaDeviceProp *properties, int device) {
    ENTER(false);
    CHECK_DEVICE(device);
    *properties = {};
    strcpy(properties->name, "Simulated GPU");
    properties->pciBusID = FIRST_BUS + state->cards[device];
    properties->uuid.bytes[0] = properties->pciBusID;
    properties->major = 8;
    properties->multiProcessorCount = 108;
    properties->warpSize = 32;
    properties->unifiedAddressing = 1;
    properties->totalGlobalMem = card_memory();
    properties->sharedMemPerBlock = properties->sharedMemPerBlockOptin =
        properties->sharedMemPerMultiprocessor = 48 << 10;
    properties->maxThreadsPerBlock = 1024;
    properties->maxThreadsPerMultiProcessor = 2048;
    properties->maxBlocksPerMultiProcessor = 32;
    properties->regsPerBlock = properties->regsPerMultiprocessor = 65536;
    for (int axis = 0; axis < 3; axis++) {
        properties->maxThreadsDim[axis] = 1024;
        properties->maxGridSize[axis] = axis ? 65535 : INT32_MAX;
    }
    return cudaSuccess;
}

cudaError_t cudaDeviceGetAttribute(int *value, cudaDeviceAttr attribute, int device) {
    ENTER(false);
    CHECK_DEVICE(device);
    *value = attribute == cudaDevAttrComputeCapabilityMajor ? 8
             : attribute == cudaDevAttrMultiProcessorCount  ? 108
                                                            : 0;
    return cudaSuccess;
}

cudaError_t cudaDeviceGetPCIBusId(char *id, int size, int device) {
    ENTER(false);
    CHECK_DEVICE(device);
    snprintf(id, size, "0000:%02x:00.0", FIRST_BUS + state->cards[device]);
    return cudaSuccess;
}

cudaError_t cudaDeviceCanAccessPeer(int *can, int, int) {
    ENTER(false);
    *can = 0;
    return cudaSuccess;
}

cudaError_t cudaDeviceSynchronize() {
    ENTER(true);
    count("synchronizations");
    return synchronize_device(current_device);
}

// Memory

cudaError_t cudaMalloc(void **pointer, size_t size) {
    ENTER(true);
    return allocate(pointer, size, cudaMemoryTypeDevice);
}

cudaError_t cudaHostAlloc(void **pointer, size_t size, unsigned) {
    ENTER(true);
    return allocate(pointer, size, cudaMemoryTypeHost);
}

cudaError_t cudaMallocHost(void **pointer, size_t size) {
    return cudaHostAlloc(pointer, size, 0);
}

cudaError_t cudaFree(void *pointer) {
    ENTER(true);
    return release(pointer);
}

cudaError_t cudaFreeHost(void *pointer) {
    ENTER(true);
    return release(pointer);
}

cudaError_t cudaHostRegister(void *pointer, size_t size, unsigned) {
    ENTER(true);
    std::lock_guard lock(state->mutex);
    state->allocations[(char *)pointer] = {size, current_device, cudaMemoryTypeHost};
    return cudaSuccess;
}

cudaError_t cudaHostUnregister(void *pointer) {
    ENTER(true);
    std::lock_guard lock(state->mutex);
    state->allocations.erase((char *)pointer);
    return cudaSuccess;
}

cudaError_t cudaMemGetInfo(size_t *free, size_t *total) {
    ENTER(true);
    *total = card_memory();
    *free = *total - std::min<size_t>(*total, used_bytes(state->cards[current_device]));
    return cudaSuccess;
}

cudaError_t cudaPointerGetAttributes(cudaPointerAttributes *attributes, const void *pointer) {
    ENTER(false);
    Allocation found = allocation_of(pointer);
    *attributes = {};
    attributes->type = found.type;
    attributes->device = found.device;
    attributes->devicePointer = found.size ? (void *)pointer : nullptr;
    attributes->hostPointer = found.type == cudaMemoryTypeDevice ? nullptr : (void *)pointer;
    return cudaSuccess;
}

cudaError_t cudaMemcpyAsync(void *to, const void *from, size_t size, cudaMemcpyKind,
                            cudaStream_t stream) {
    ENTER(true);
    return copy(to, from, size, stream);
}

cudaError_t cudaMemcpyPeerAsync(void *to, int, const void *from, int, size_t size,
                                cudaStream_t stream) {
    ENTER(true);
    return copy(to, from, size, stream);
}

cudaError_t cudaMemcpy(void *to, const void *from, size_t size, cudaMemcpyKind) {
    ENTER(true);
    return copy(to, from, size, nullptr) ?: cudaStreamSynchronize(nullptr);
}

cudaError_t cudaMemsetAsync(void *pointer, int value, size_t size, cudaStream_t stream) {
    ENTER(true);
    return run_in_order(stream, [=] { memset(pointer, value, size); }), cudaSuccess;
}

cudaError_t cudaMemset(void *pointer, int value, size_t size) {
    return cudaMemsetAsync(pointer, value, size, nullptr);
}

// Streams

cudaError_t cudaDeviceGetStreamPriorityRange(int *least, int *greatest) {
    ENTER(true);
    *least = 0;
    *greatest = -5;
    return cudaSuccess;
}

cudaError_t cudaStreamCreateWithPriority(cudaStream_t *stream, unsigned, int priority) {
    ENTER(true);
    *stream = new CUstream_st;
    (*stream)->device = current_device, (*stream)->priority = priority;
    std::lock_guard lock(state->mutex);
    state->streams.push_back(*stream);
    return cudaSuccess;
}

cudaError_t cudaStreamCreateWithFlags(cudaStream_t *stream, unsigned) {
    return cudaStreamCreateWithPriority(stream, 0, 0);
}

cudaError_t cudaStreamCreate(cudaStream_t *stream) {
    return cudaStreamCreateWithPriority(stream, 0, 0);
}

cudaError_t cudaStreamDestroy(cudaStream_t) {
    return enter(__func__, false);
}

cudaError_t cudaStreamGetPriority(cudaStream_t stream, int *priority) {
    ENTER(true);
    *priority = resolve_stream(stream)->priority;
    return cudaSuccess;
}

cudaError_t cudaStreamQuery(cudaStream_t stream) {
    ENTER(true);
    return resolve_stream(stream)->finished == resolve_stream(stream)->launched ? cudaSuccess
                                                                                : cudaErrorNotReady;
}

cudaError_t cudaStreamSynchronize(cudaStream_t stream) {
    ENTER(true);
    count("synchronizations");
    return synchronize(resolve_stream(stream));
}

cudaError_t cudaStreamWaitEvent(cudaStream_t stream, cudaEvent_t event, unsigned) {
    ENTER(true);
    if (auto mark = std::atomic_load(&event->mark); mark && !mark->is_reached()) {
        launch(stream, [mark] {
            std::unique_lock lock(state->mutex);
            state->progress.wait(lock, [&] { return mark->is_reached(); });
        });
    }
    return cudaSuccess;
}

cudaError_t cudaLaunchHostFunc(cudaStream_t stream, cudaHostFn_t function, void *data) {
    ENTER(true);
    return launch(stream, [=] { function(data); }), cudaSuccess;
}

cudaError_t cudaStreamAddCallback(cudaStream_t stream, cudaStreamCallback_t function, void *data,
                                  unsigned) {
    ENTER(true);
    return launch(stream, [=] { function(stream, cudaSuccess, data); }), cudaSuccess;
}

// Events

cudaError_t cudaEventCreateWithFlags(cudaEvent_t *event, unsigned) {
    ENTER(true);
    *event = new CUevent_st;
    return cudaSuccess;
}

cudaError_t cudaEventCreate(cudaEvent_t *event) {
    return cudaEventCreateWithFlags(event, 0);
}

cudaError_t cudaEventDestroy(cudaEvent_t event) {
    ENTER(false);
    delete event;
    return cudaSuccess;
}

cudaError_t cudaEventRecord(cudaEvent_t event, cudaStream_t handle) {
    ENTER(true);
    auto mark = std::make_shared<StreamPosition>(StreamPosition{resolve_stream(handle), 0, {}});
    run_in_order(handle, [mark] { mark->time = Clock::now(); });
    mark->position = mark->stream->launched;
    std::atomic_store(&event->mark, mark);
    return cudaSuccess;
}

cudaError_t cudaEventRecordWithFlags(cudaEvent_t event, cudaStream_t stream, unsigned) {
    return cudaEventRecord(event, stream);
}

cudaError_t cudaEventQuery(cudaEvent_t event) {
    ENTER(false);
    auto mark = std::atomic_load(&event->mark);
    return record_error(device_error)
               ?: !mark || mark->is_reached() ? cudaSuccess
                                              : cudaErrorNotReady;
}

cudaError_t cudaEventSynchronize(cudaEvent_t event) {
    ENTER(false);
    count("synchronizations");
    if (auto mark = std::atomic_load(&event->mark)) {
        wait_on_host([&] { return mark->is_reached(); });
    }
    return record_error(device_error);
}

cudaError_t cudaEventElapsedTime(float *millis, cudaEvent_t start, cudaEvent_t end) {
    ENTER(false);
    auto first = std::atomic_load(&start->mark), last = std::atomic_load(&end->mark);
    if (!first || !last) {
        return record_error(cudaErrorInvalidResourceHandle);
    }
    if (!first->is_reached() || !last->is_reached()) {
        return cudaErrorNotReady;
    }
    *millis = std::chrono::duration<float, std::milli>(last->time - first->time).count();
    return cudaSuccess;
}

// Graphs are not simulated.

cudaError_t cudaStreamBeginCapture(cudaStream_t, cudaStreamCaptureMode) {
    return record_error(cudaErrorNotSupported);
}

cudaError_t cudaStreamIsCapturing(cudaStream_t, cudaStreamCaptureStatus *status) {
    ENTER(true);
    *status = cudaStreamCaptureStatusNone;
    return cudaSuccess;
}

cudaError_t cudaStreamGetCaptureInfo(cudaStream_t stream, cudaStreamCaptureStatus *status,
                                     unsigned long long *, cudaGraph_t *, const cudaGraphNode_t **,
#if CUDART_VERSION >= 13000
                                     const cudaGraphEdgeData **,
#endif
                                     size_t *) {
    return cudaStreamIsCapturing(stream, status);
}

cudaError_t cudaThreadExchangeStreamCaptureMode(cudaStreamCaptureMode *mode) {
    thread_local cudaStreamCaptureMode current = cudaStreamCaptureModeGlobal;
    std::swap(*mode, current);
    return cudaSuccess;
}

} // extern "C"
