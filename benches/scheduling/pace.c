// Gives a tiny model the speed of a real one on a GPU of its own: each step of llama.cpp or Ollama lasts 80 ms, and 1 ms for each of its
// tokens. `run.py` compiles this file, and the servers get it in LD_PRELOAD.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <time.h>

static const long STEP_NANOS = 80000000, TOKEN_NANOS = 1000000, SECOND_NANOS = 1000000000;

static void sleep_until_end_of_step(struct timespec start, long tokens) {
    long nanos = start.tv_nsec + STEP_NANOS + TOKEN_NANOS * tokens;
    struct timespec end = {start.tv_sec + nanos / SECOND_NANOS, nanos % SECOND_NANOS};
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &end, NULL) != 0) {
    }
}

#ifdef OLLAMA

// Ollama contains llama.cpp, but loads the library with the arithmetic. These are the first fields of a tensor and of a graph there.
struct tensor {
    int type;
    void *buffer;
    long shape[4];
};

struct graph {
    int size, node_count, leaf_count;
    struct tensor **nodes;
};

int ggml_graph_compute(struct graph *graph, void *plan) {
    static int (*compute)(struct graph *, void *);
    Dl_info caller;
    if (compute == NULL && dladdr(__builtin_return_address(0), &caller) != 0) {
        compute = dlsym(dlopen(caller.dli_fname, RTLD_LAZY), "ggml_graph_compute");
    }
    struct timespec start;
    clock_gettime(CLOCK_MONOTONIC, &start);
    int result = compute(graph, plan);
    if (graph->node_count > 0) {
        // The first node has a row for each token.
        sleep_until_end_of_step(start, graph->nodes[0]->shape[1]);
    }
    return result;
}

#else

struct batch {
    int tokens;
    void *arrays[6];
};

int llama_decode(void *context, struct batch batch) {
    static int (*decode)(void *, struct batch);
    if (decode == NULL) {
        decode = dlsym(RTLD_NEXT, "llama_decode");
    }
    struct timespec start;
    clock_gettime(CLOCK_MONOTONIC, &start);
    int result = decode(context, batch);
    if (result == 0) {
        sleep_until_end_of_step(start, batch.tokens);
    }
    return result;
}

#endif
