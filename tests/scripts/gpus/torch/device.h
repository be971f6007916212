// The simulated devices, on which the runtime, the driver and the kernels are built. Device memory
// is host memory, and a stream is a queue with a thread.
#pragma once

#include "simulator.h"

#include <atomic>
#include <chrono>
#include <condition_variable>
#include <deque>
#include <map>
#include <memory>
#include <mutex>
#include <vector>

using namespace std::chrono_literals;
using Clock = std::chrono::steady_clock;

struct CUstream_st {
    int device = 0, priority = 0;
    std::deque<std::function<void()>> queue;
    std::condition_variable has_work;
    std::atomic<uint64_t> launched = 0, finished = 0;
    bool has_thread = false;
};

// A position in a stream, and the time at which the stream reached it.
struct StreamPosition {
    CUstream_st *stream;
    uint64_t position;
    Clock::time_point time;

    bool is_reached() const {
        return stream->finished >= position;
    }
};

struct CUevent_st {
    std::shared_ptr<StreamPosition> mark;
};

namespace simulator {

struct Allocation {
    size_t size;
    int device;
    cudaMemoryType type;
};

// The state of CUDA in this process.
struct State {
    std::mutex mutex;
    std::condition_variable progress;
    std::vector<int> cards; // The visible cards, by device ordinal.
    CUstream_st default_streams[MAX_CARDS];
    std::vector<CUstream_st *> streams;
    std::map<const char *, Allocation> allocations;
};

// Null until CUDA starts. It is never destroyed, because the streams' threads outlive `exit`.
extern State *state;
// The failure of a kernel, which all later calls return.
extern std::atomic<cudaError_t> device_error;
extern thread_local cudaError_t last_error;
extern thread_local int current_device;
extern thread_local bool has_current_context;

// Returns its argument, and keeps it for `cudaGetLastError` unless it is a success.
cudaError_t record_error(cudaError_t error);
Account::Card &card_of(int device);
bool is_device(int device);
void load_operators();
// The caller holds the state's mutex.
void add_used_bytes(int device, int64_t bytes);
void create_context(int device);
// Replaces the handle of a default stream with that stream of the current device.
CUstream_st *resolve_stream(cudaStream_t stream);
cudaError_t synchronize(CUstream_st *stream);
cudaError_t synchronize_device(int device);
// Runs work at once if the stream is idle, and otherwise queues it.
void run_in_order(cudaStream_t stream, std::function<void()> work);
// Returns the CPU time of the calling thread.
std::chrono::nanoseconds thread_time();

// A thread that waits for a real GPU spins. Here it spins only for a part of a long wait, which
// leaves the cores to the streams.
template <class Condition> void wait_on_host(Condition is_met) {
    static const auto spin = 1ms * setting("SIMGPU_SPIN_PERCENT", 10);
    std::unique_lock lock(state->mutex);
    for (auto rest = 200ms; !state->progress.wait_for(lock, rest, is_met); rest = 100ms - spin) {
        lock.unlock();
        for (auto end = thread_time() + spin; !is_met() && thread_time() < end;) {
        }
        lock.lock();
    }
}

} // namespace simulator

// Each of these returns from the calling function if CUDA is not usable for the call.
#define ENTER(needs_context)                                                                       \
    if (cudaError_t error = enter(__func__, needs_context))                                        \
    return error
#define ENTER_DRIVER()                                                                             \
    if (cudaError_t error = enter(__func__, false))                                                \
    return CUresult(error)
#define CHECK_DEVICE(device)                                                                       \
    if (!is_device(device))                                                                        \
    return record_error(cudaErrorInvalidDevice)
