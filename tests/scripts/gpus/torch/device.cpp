// The start of CUDA in a process, and its contexts and streams.
#include "device.h"

#include <dlfcn.h>
#include <pthread.h>

#include <cstring>
#include <sstream>
#include <thread>

namespace simulator {

constexpr size_t MAX_QUEUED_LAUNCHES = 1024;
constexpr int64_t CONTEXT_BYTES = 500 << 20;

State *state;
static std::atomic<bool> is_fork;
std::atomic<cudaError_t> device_error;
thread_local cudaError_t last_error;
thread_local int current_device;
thread_local bool has_current_context;

cudaError_t record_error(cudaError_t error) {
    return error ? last_error = error : error;
}

Account::Card &card_of(int device) {
    return account().cards[state->cards[device]];
}

bool is_device(int device) {
    return device >= 0 && device < int(state->cards.size());
}

// As in CUDA, the first unknown entry ends the list.
static std::vector<int> visible_cards() {
    std::vector<int> cards;
    const char *list = getenv("CUDA_VISIBLE_DEVICES");
    for (int card = 0; !list && card < card_count(); card++) {
        cards.push_back(card);
    }
    std::istringstream names(list ?: "");
    for (std::string name; std::getline(names >> std::ws, name, ',');) {
        int card = 0;
        while (card < card_count() && name != std::to_string(card) && name != card_uuid(card)) {
            card++;
        }
        if (card == card_count()) {
            break;
        }
        cards.push_back(card);
    }
    return cards;
}

static void start_cuda() {
    state = new State;
    state->cards = visible_cards();
    for (int device = 0; device < MAX_CARDS; device++) {
        state->default_streams[device].device = device;
        state->streams.push_back(&state->default_streams[device]);
    }
    open_control_device();
    strcpy(account().counters[0].name, "calls in a fork");
    pthread_atfork(nullptr, nullptr, [] { is_fork = true; });
}

// Replaces torch's CUDA operators once torch has been loaded and asks for a device.
void load_operators() {
    static std::atomic<bool> is_loaded;
    if (is_loaded || !dlopen("libtorch_cuda.so", RTLD_LAZY | RTLD_NOLOAD) ||
        is_loaded.exchange(true)) {
        return;
    }
    Dl_info own;
    dladdr((void *)&enter, &own);
    std::string path = own.dli_fname;
    path.replace(path.rfind('/') + 1, path.npos, "operators.so");
    if (!dlopen(path.c_str(), RTLD_NOW)) {
        fprintf(stderr, "simulated GPUs: %s\n", dlerror());
        abort();
    }
}

void add_used_bytes(int device, int64_t bytes) {
    card_of(device).bytes += bytes;
}

void create_context(int device) {
    has_current_context = true;
    std::lock_guard lock(state->mutex);
    if (!std::exchange(card_of(device).has_context, 1)) {
        add_used_bytes(device, CONTEXT_BYTES);
    }
}

CUstream_st *resolve_stream(cudaStream_t stream) {
    return uintptr_t(stream) <= uintptr_t(cudaStreamPerThread)
               ? &state->default_streams[current_device]
               : stream;
}

std::chrono::nanoseconds thread_time() {
    timespec time;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &time);
    return 1s * time.tv_sec + 1ns * time.tv_nsec;
}

cudaError_t synchronize(CUstream_st *stream) {
    StreamPosition end{stream, stream->launched, {}};
    wait_on_host([&] { return end.is_reached(); });
    return record_error(device_error);
}

cudaError_t synchronize_device(int device) {
    std::unique_lock lock(state->mutex);
    auto streams = state->streams;
    lock.unlock();
    for (auto *stream : streams) {
        if (stream->device == device) {
            synchronize(stream);
        }
    }
    return record_error(device_error);
}

static void serve_stream(CUstream_st *stream) {
    pthread_setname_np(pthread_self(), "cuda-stream");
    std::unique_lock lock(state->mutex);
    while (true) {
        stream->has_work.wait(lock, [&] { return !stream->queue.empty(); });
        auto work = std::move(stream->queue.front());
        stream->queue.pop_front();
        lock.unlock();
        std::exchange(work, nullptr)();
        lock.lock();
        stream->finished++;
        state->progress.notify_all();
    }
}

void run_in_order(cudaStream_t stream, std::function<void()> work) {
    is_idle(stream) ? work() : launch(stream, std::move(work));
}

cudaError_t enter(const char *function, bool needs_context) {
    if (is_fork) {
        account().counters[0].value++;
        return record_error(cudaErrorInitializationError);
    }
    static std::once_flag started;
    std::call_once(started, start_cuda);
    count(function);
    if (state->cards.empty()) {
        return record_error(cudaErrorNoDevice);
    }
    if (needs_context) {
        create_context(current_device);
    }
    return record_error(needs_context ? device_error.load() : cudaSuccess);
}

bool is_idle(cudaStream_t handle) {
    static const bool has_latency = setting("SIMGPU_LATENCY_MICROS", 0);
    auto *stream = resolve_stream(handle);
    return !has_latency && stream->finished == stream->launched;
}

void launch(cudaStream_t handle, std::function<void()> work) {
    static const std::chrono::microseconds latency(setting("SIMGPU_LATENCY_MICROS", 0));
    auto *stream = resolve_stream(handle);
    wait_on_host([&] { return stream->launched - stream->finished < MAX_QUEUED_LAUNCHES; });
    if (latency.count()) {
        work = [work = std::move(work)] {
            std::this_thread::sleep_for(latency);
            work();
        };
    }
    std::lock_guard lock(state->mutex);
    stream->queue.push_back(std::move(work));
    stream->launched++;
    stream->has_work.notify_one();
    if (!std::exchange(stream->has_thread, true)) {
        std::thread(serve_stream, stream).detach();
    }
}

void fail_device(const std::string &reason) {
    if (!device_error.exchange(cudaErrorAssert)) {
        fprintf(stderr, "simulated GPUs: a kernel has failed: %s\n", reason.c_str());
    }
}

void wait_uncounted(cudaStream_t stream) {
    synchronize(resolve_stream(stream));
}

} // namespace simulator
