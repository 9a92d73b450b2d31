/* jemalloc reads this before main. Few arenas, since a broker has few busy threads and each arena keeps
 * memory; what was not used for five seconds goes back to the system. MALLOC_CONF overrides it. */
const char *malloc_conf = "narenas:4,dirty_decay_ms:5000,muzzy_decay_ms:0";
