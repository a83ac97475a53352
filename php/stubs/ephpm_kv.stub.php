<?php

/**
 * Counters and values shared by all PHP processes of all hosts of a cluster.
 *
 * Rules that hold for all functions:
 *
 * - Arguments follow PHP's own rules, weak and strict. A wrong argument throws `TypeError` or `ValueError`, and nothing
 *   has changed.
 * - `$key` is any 1 to 1,024 bytes, otherwise `ValueError`. A `{tag}` in it decides, instead of the whole key, which
 *   host owns it, so that related keys can share an owner.
 * - `$ttl` is in seconds, fractions allowed, at most 315,576,000 (ten years). A positive TTL below the resolution of
 *   one millisecond counts as one millisecond; in practice keys end within 10 ms of their expiry. A TTL that is
 *   negative, NaN, infinite or too long throws `ValueError`.
 * - A refusal at run time (the value is not an integer, it would overflow, memory is full, the store is busy) emits an
 *   `E_WARNING` that names the function, the key and the reason, and nothing has changed. What is returned then is said
 *   below as "on a refusal".
 * - Without an owner in reach an increment is counted on this host and merged later, and a set, delete or new expiry is
 *   made on this host and replayed later, unless the key was written elsewhere meanwhile; {@see ephpm_kv_degraded()} says
 *   so.
 * - A call waits up to `ephpm_kv.timeout_ms` for an owner; a setnx, cas or append up to `ephpm_kv.conditional_timeout_ms`.
 *   The first calls of a host also wait for its snapshot, and up to
 *   `ephpm_kv.join_wait_ms` (2 s) for its cluster. Calls that ask several hosts can take longer.
 * - Full memory is normal, and the kind of a key decides what gives way. `$kind` names it: "cache" and "limit" are evicted.
 *   "keep" and "lock" never are, and without room they are refused. A "marker" gives way only in a flood of its own prefix.
 *   Any other string throws `ValueError`. Keys `session:{...}` are sessions, whatever `$kind` says.
 * - With `ephpm_kv.enabled=0`, or when the set-up failed (a warning at start-up says why), every function returns what
 *   it returns on a refusal, without a warning.
 */

/**
 * Adds to a counter. A key that does not exist starts at 0 and gets no expiry; one with an expiry keeps it.
 *
 * @param string $key 1 to 1,024 bytes
 * @param int $by what to add, may be negative or 0
 * @param string|null $kind only for a key that this call creates; null: a counter, which is never evicted
 * @return int|false the new value, which is the cluster's; false on a refusal (a value that is not an integer, a
 *     result beyond 64 bits, memory full)
 * @throws ValueError if the key is empty or too long, or the kind is unknown
 */
function ephpm_kv_incr(string $key, int $by = 1, ?string $kind = null): int|false {}

/**
 * Adds to a counter and, only when this call creates it, sets its TTL in the same atomic step. A counter that is
 * already there keeps the expiry it has, or has none.
 *
 * @param string $key 1 to 1,024 bytes
 * @param int $by what to add, may be negative or 0
 * @param int|float $ttl seconds from creation to expiry, greater than 0
 * @param string|null $kind only for a key that this call creates; null: a counter. If counters have filled the memory it is a
 *     limit, and the call is degraded
 * @return int|false the new value, which is the cluster's; `$by` when the call created the counter; false on a refusal
 * @throws ValueError if the key is empty or too long, the TTL is not in range, or the kind is unknown
 */
function ephpm_kv_incr_ttl(string $key, int $by, int|float $ttl, ?string $kind = null): int|false {}

/**
 * Deletes a key.
 *
 * @param string $key 1 to 1,024 bytes
 * @return int 1 if it was deleted, 0 if there was no such key; 0 on a refusal
 * @throws ValueError if the key is empty or too long
 */
function ephpm_kv_del(string $key): int {}

/**
 * Sets the expiry of a key, or removes it. Never touches the value.
 *
 * @param string $key 1 to 1,024 bytes
 * @param int|float $ttl seconds from now; 0 removes the expiry
 * @return bool true if the key exists; false if it does not, and on a refusal
 * @throws ValueError if the key is empty or too long, or the TTL is negative or not in range
 */
function ephpm_kv_expire(string $key, int|float $ttl): bool {}

/**
 * Subtracts from a counter; otherwise as {@see ephpm_kv_incr()}.
 *
 * @param string $key 1 to 1,024 bytes
 * @param int $by what to subtract, may be negative or 0; PHP_INT_MIN, which has no opposite, is refused
 * @param string|null $kind as with {@see ephpm_kv_incr()}
 * @return int|false the new value, which is the cluster's; false on a refusal
 * @throws ValueError if the key is empty or too long
 */
function ephpm_kv_decr(string $key, int $by = 1, ?string $kind = null): int|false {}

/**
 * Adds to a counter: {@see ephpm_kv_incr()} with `$by` required.
 *
 * @param string $key 1 to 1,024 bytes
 * @param int $by what to add, may be negative or 0
 * @param string|null $kind as with {@see ephpm_kv_incr()}
 * @return int|false the new value, which is the cluster's; false on a refusal
 * @throws ValueError if the key is empty or too long
 */
function ephpm_kv_incr_by(string $key, int $by, ?string $kind = null): int|false {}

/**
 * Adds to a counter without waiting for its owner. For statistics, whose new value the script does not need.
 *
 * If another host owns the key, the amount waits on this host for up to `ephpm_kv.replicate_ms`, and then counts
 * exactly once. If the owner refuses it, the node logs that, and the amount counts as lost.
 *
 * - {@see ephpm_kv_get()} may not show it yet. Another increment may arrive first, and then decides a new counter's TTL.
 * - This host's later sets and deletes of the key come after it. So do its other writes and
 *   {@see ephpm_kv_get_fresh()}, except at the moment when the owner fails or this host becomes the owner.
 *
 * It is an {@see ephpm_kv_incr()} if this host owns the key or has no owner for it, if the key has more than 128 bytes
 * with its namespace, or if the buffer is full. That has 32 cells for each MiB of `ephpm_kv.memory`, at most 2,048,
 * and a key in use needs two.
 *
 * @param string $key 1 to 1,024 bytes
 * @param int $by what to add, may be negative or 0
 * @param int|float $ttl seconds for a counter that this call creates; 0: no expiry
 * @param string|null $kind as with {@see ephpm_kv_incr()}
 * @return void a refusal on this host is a warning
 * @throws ValueError if the key is empty or too long, or the TTL is not in range
 */
function ephpm_kv_incr_async(string $key, int $by = 1, int|float $ttl = 0, ?string $kind = null): void {}

/**
 * Adds to several counters. All keys and deltas are checked before anything changes; then each counter is counted by
 * itself, so one may be refused while the others are not.
 *
 * @param array<int> $deltas key => what to add; PHP has made ints of keys that look like one
 * @param int|float|null $ttl null: none; otherwise seconds, greater than 0, for the counters that this call creates,
 *     as with {@see ephpm_kv_incr_ttl()}
 * @param string|null $kind as with {@see ephpm_kv_incr()}
 * @return array<int|false> the same keys in the same order => the new value, or false where it was refused
 * @throws TypeError if a delta is not an int
 * @throws ValueError if a key is empty or too long, or the TTL is not in range
 */
function ephpm_kv_incr_multi(array $deltas, int|float|null $ttl = null, ?string $kind = null): array {}

/**
 * Reads a value from this host's copy, or at its owner while this process holds a lock.
 *
 * @param string $key 1 to 1,024 bytes
 * @return string|null the bytes, a counter in decimal; null if there is no such key, and on a refusal
 * @throws ValueError if the key is empty or too long
 */
function ephpm_kv_get(string $key): ?string {}

/**
 * Reads a value at the key's owner. {@see ephpm_kv_get()} reads this host's copy, which lacks the writes that other hosts made in
 * the last 10 to 20 ms, or more in a large cluster. Without the owner it reads a copy, and is degraded.
 *
 * @param string $key 1 to 1,024 bytes
 * @return string|null as with {@see ephpm_kv_get()}
 * @throws ValueError if the key is empty or too long
 */
function ephpm_kv_get_fresh(string $key): ?string {}

/**
 * Sleeps until a key changes on any host: by a write, an increment, a delete or its expiry. A new TTL is no change. States in
 * between may be skipped. After a fault or a change of owner, the same value may come once more with a higher version.
 *
 * A version is valid on all hosts. It is too large for a JavaScript number, so send it to a browser as a string.
 *
 * @param string $key 1 to 1,024 bytes
 * @param int $last_version the version of the previous result; 0 or less returns the current state at once
 * @param int $timeout_ms the longest wait in milliseconds; 0 or less does not wait
 * @return array{value: string|null, version: int}|false the value is null if there is no such key. False after the timeout, after
 *     a signal with a handler (except SIGCHLD), and on a refusal
 * @throws ValueError if the key is empty or too long
 */
function ephpm_kv_wait(string $key, int $last_version, int $timeout_ms): array|false {}

/**
 * Stores a value, whatever was there before. A canonical decimal integer ("42", "-7", not "07" or "1.5") can be
 * incremented.
 *
 * @param string $key 1 to 1,024 bytes
 * @param string $value any bytes, at most `ephpm_kv.value_max` (1 MiB)
 * @param int|float $ttl seconds; 0: no expiry
 * @param string|null $kind null: the key keeps its kind; a new one is a cached value or an integer
 * @return bool true if it was stored; false on a refusal (memory full)
 * @throws ValueError if the key is empty or too long, the value is too long, the TTL is not in range, or the kind is unknown
 */
function ephpm_kv_set(string $key, string $value, int|float $ttl = 0, ?string $kind = null): bool {}

/**
 * Stores a value unless the key exists: of any number of callers on any hosts one wins. Decided by the key's owner, and
 * answered when a quorum of the hosts knows of it, which takes a round trip; there is no degraded answer. A flood of
 * markers with one prefix evicts its oldest ones, and then a second caller wins.
 *
 * @param string $key 1 to 1,024 bytes
 * @param string $value any bytes, at most `ephpm_kv.value_max` (1 MiB); an integer as with {@see ephpm_kv_set()}
 * @param int|float $ttl seconds; 0: no expiry
 * @param string|null $kind null: a marker, or a lock if the value is from {@see ephpm_kv_lock_token()}
 * @return bool true if it was stored; false if the key exists, on a refusal (memory full), and, without a warning, when no
 *     owner answered in time: {@see ephpm_kv_degraded()} tells the last case. What such a call has stored all the same is undone
 *     within a second of an owner being reachable, unless a later write has built on it or the calling host dies first.
 * @throws ValueError if the key is empty or too long, the value is too long, the TTL is not in range, or the kind is unknown
 */
function ephpm_kv_setnx(string $key, string $value, int|float $ttl = 0, ?string $kind = null): bool {}

/**
 * Adds bytes at the end of a value. A key that exists keeps its expiry; one that does not begins with `$value` and no
 * expiry. A result that is a canonical decimal integer can be incremented, as with {@see ephpm_kv_set()}. Decided as
 * {@see ephpm_kv_setnx()} is.
 *
 * @param string $key 1 to 1,024 bytes
 * @param string $value any bytes
 * @param string|null $kind null: the key keeps its kind; a new one is a cached value
 * @return int|false the new length in bytes; false on a refusal (the result is longer than `ephpm_kv.value_max`, memory
 *     full, no owner answered in time). After a timeout it is undone, as with {@see ephpm_kv_setnx()}.
 * @throws ValueError if the key is empty or too long, or the value is too long
 */
function ephpm_kv_append(string $key, string $value, ?string $kind = null): int|false {}

/**
 * Replaces a value if it is the expected one, in one step (compare and set). Decided as {@see ephpm_kv_setnx()} is.
 *
 * @param string $key 1 to 1,024 bytes
 * @param string|null $expected what {@see ephpm_kv_get()} must give now, byte for byte; null: no such key
 * @param string|null $new the new value, as with {@see ephpm_kv_set()}; null: delete the key
 * @param int|float $ttl seconds, of the new value; 0: no expiry (the old one is not kept)
 * @param string|null $kind null: the key keeps its kind; a new one gets that of {@see ephpm_kv_setnx()}
 * @return bool true if it was replaced; false if the value is another, on a refusal, and, without a warning, when no owner
 *     answered in time, as with {@see ephpm_kv_setnx()}
 * @throws ValueError if the key is empty or too long, a value is too long, the TTL is not in range, or the kind is unknown
 */
function ephpm_kv_cas(string $key, ?string $expected, ?string $new, int|float $ttl = 0, ?string $kind = null): bool {}

/**
 * A new value for a lock that ends with this process. A key that {@see ephpm_kv_setnx()} or {@see ephpm_kv_cas()} sets to it
 * is free for the next `ephpm_kv_setnx()` of a token when this process has ended. A php-fpm worker outlives its request, and a
 * forked child does not keep the lock of its parent. When the node is killed together with the process, only the TTL ends the
 * lock: no other host can tell that from a cut link.
 *
 * @return string unique, and without a space; a space and any text may be added to it
 */
function ephpm_kv_lock_token(): string {}

/**
 * Whether a key exists.
 *
 * @param string $key 1 to 1,024 bytes
 * @return bool false on a refusal
 * @throws ValueError if the key is empty or too long
 */
function ephpm_kv_exists(string $key): bool {}

/**
 * The remaining time of a key in seconds.
 *
 * @param string $key 1 to 1,024 bytes
 * @return int seconds, rounded up; -1 if the key has no expiry, -2 if there is no such key; -2 on a refusal
 * @throws ValueError if the key is empty or too long
 */
function ephpm_kv_ttl(string $key): int {}

/**
 * The remaining time of a key in milliseconds.
 *
 * @param string $key 1 to 1,024 bytes
 * @return int milliseconds; -1 if the key has no expiry, -2 if there is no such key; -2 on a refusal
 * @throws ValueError if the key is empty or too long
 */
function ephpm_kv_pttl(string $key): int {}

/**
 * Deletes every key of this namespace on all hosts, PHP's sessions included. Rate limits stay.
 *
 * @return bool true if every owner confirmed; false if one did not in time, as in a large flush, and on a refusal
 */
function ephpm_kv_flush_all(): bool {}

/**
 * Whether the last operation of this thread was degraded: answered without the key's owner, or by a host that cannot
 * be sure to speak for the cluster. A full memory can degrade an answer too, also without a cluster.
 *
 * @return bool false before the first operation
 */
function ephpm_kv_degraded(): bool {}

/**
 * The node that owns a key.
 *
 * @param string $key 1 to 1,024 bytes
 * @return string its node id; empty if there is no owner or the extension is disabled
 * @throws ValueError if the key is empty or too long
 */
function ephpm_kv_owner(string $key): string {}

/**
 * The state of this host.
 *
 * @return array{
 *     version: string,
 *     state: string,
 *     reason: string,
 *     node_id: string,
 *     node_pid: int,
 *     clustered: bool,
 *     epoch: int,
 *     members: list<array{node_id: string, address: string, live: bool, owner_slots: int, client: bool, left: bool}>,
 *     entries: int,
 *     memory_used: int,
 *     memory_total: int,
 *     memory: array<string, array{bytes: int, entries: int, evictions: int, refusals: int}>,
 *     layout: int,
 *     protocol: int,
 *     origin: string,
 *     snapshot: string,
 *     snapshot_time: int,
 *     snapshot_error: string,
 *     cluster: string,
 *     zone: string,
 *     cache_hits: int,
 *     cache_misses: int,
 *     read_hits: int,
 *     read_misses: int
 * } `state` is disabled, alone, joining, ready or leaving, and `reason` says why in words. `node_pid` is the process
 *     that runs the node, 0 if none does. `clustered` says whether a cluster is configured. `epoch` counts changes of
 *     the view. `owner_slots` is how many of the 16,384 slots a member owns, and `left` says that it
 *     has stopped in order. Memory is in bytes. `layout` and
 *     `protocol` are versions, `origin` names the host's segment. Where the Composer package stands in for the extension,
 *     `version` is "polyfill", and nothing is shared: each PHP process counts alone. `snapshot` is the path of the snapshot
 *     file, `snapshot_time` the Unix time at which it was last current, and `snapshot_error` why its last write failed.
 *     `memory` has this host's kinds, in this order: cache, integers, counters, locks, limits, new_sessions (opened once),
 *     sessions (in use), tombstones, keep and markers. `cluster` is the identity of the cluster, the same on all its hosts; empty without one.
 *     `zone` is this host's `ephpm_kv.zone`.
 *     `cache_hits` and `cache_misses` are this host's totals of {@see ephpm_kv_count_lookups()}.
 *     `read_hits` and `read_misses` count the keys whose value a function has read, or has not found.
 */
function ephpm_kv_info(): array {}

/**
 * The metrics of this host, over all its processes.
 *
 * @return string Prometheus text exposition, version 0.0.4
 */
function ephpm_kv_metrics(): string {}

/**
 * Adds the lookups of a cache to this host's hit rate. The library's caches and the WordPress drop-in call it.
 *
 * @param int $hits lookups that found a value, 0 to 4,294,967,295
 * @param int $misses lookups that found none, in the same range
 * @return void it asks no other host, and leaves {@see ephpm_kv_degraded()} as it is
 * @throws ValueError if a number is out of range
 */
function ephpm_kv_count_lookups(int $hits, int $misses): void {}

/**
 * Removes dead hosts from the voters, so that the others have a quorum again. For an operator who knows that they are dead:
 * hosts that are only cut off go on as a second cluster. Call it on one surviving member.
 *
 * @param array<string> $node_ids as `reason` and `members` of {@see ephpm_kv_info()} name them
 * @return bool false, with a warning and nothing changed, if one of them is alive or no voter, or this host is no member
 * @throws ValueError unless it is given 1 to 256 strings of 1 to 64 bytes
 */
function ephpm_kv_forget(array $node_ids): bool {}

/**
 * Has every live host write its snapshot now, and waits up to 80 s for that.
 *
 * @return list<array{node_id: string, file: string, error: string}> each host has a file or an error
 */
function ephpm_kv_save(): array {}

/**
 * A page of the keys of all namespaces, read at their owners. It works only on the command line.
 *
 * @param string $cursor first "0", then that of the previous page
 * @return array{string, list<array{namespace: string, kind: string, key: string, value: string, expires: ?int}>}|false
 *     the next cursor ("0" at the end) and the records; `expires` is in milliseconds since 1970. False, with a warning,
 *     if an owner is unreachable for 5 s, or keys have moved since the first page
 * @throws ValueError if the cursor is not from this function
 */
function ephpm_kv_export(string $cursor = "0"): array|false {}

/**
 * Writes records of {@see ephpm_kv_export()} at their owners. It works only on the command line.
 *
 * @param array<array{namespace: string, kind: string, key: string, value: string, expires: ?int}> $records
 * @param string $mode "add" leaves existing keys alone, "replace" overwrites them, and "check" writes nothing
 * @return list<string>|false for each record "written", "exists", "missing", "expired", or the text of a refusal.
 *     False, with a warning, if an owner is unreachable for 5 s; some records may be written then
 * @throws ValueError if the mode is unknown, or a record is invalid or a lock
 */
function ephpm_kv_import(array $records, string $mode = "add"): array|false {}

/**
 * Decides whether one more hit is within a limit and counts it if it is, in one atomic step at the key's owner: all hosts
 * together allow no more, unless an answer is degraded. A hit that is not allowed is not counted. Limits are apart from the keys
 * of other functions, and ephpm_kv_flush_all() leaves them alone. A full memory can evict limits, the least used first.
 *
 * @param string $key who or what is limited, 1 to 1,024 bytes. Each policy and window has its own count on it,
 *     but "fixed" and "allowance" share one
 * @param int $limit hits per window, 1 to 4,294,967,295. Another one than before takes effect at once
 * @param int|float $window seconds, greater than 0, at most 315,576,000
 * @param int $cost how many hits this one is worth. 0 is always allowed and counts nothing, less than 0 gives back. More than
 *     $limit is never allowed
 * @param string $policy "fixed": a window begins with the first hit and has room for $limit. "sliding": of the window before,
 *     the part counts that a window ending now would still cover. "gcra": room for one more comes back every $window / $limit
 *     seconds, up to $limit. "allowance": as "fixed", but each host of a cluster allows a few hits without a round trip.
 *     Exactly $limit hits pass; only `remaining` may lag by the other hosts' last hits
 * @return array{allowed: bool, limit: int, remaining: int, reset_after: float, retry_after: float, degraded: bool}
 *     `remaining` is the room that is left. `reset_after`: seconds until the whole limit is there again, if nothing else is
 *     counted. `retry_after`: seconds until the same hit would be allowed, 0 if it is; $window if it never will be.
 *     `degraded`: this host decided alone, without the owner. Hits counted meanwhile are added to the owner's ("fixed",
 *     "allowance"), or are this host's view only ("sliding", "gcra"). It is also true while this host has evicted limits
 *     within `$window`. On a refusal (memory full) the hit is allowed, and `degraded`
 * @throws ValueError if an argument is out of its range
 */
function ephpm_ratelimit(string $key, int $limit, int|float $window, int $cost = 1, string $policy = "fixed"): array {}

/**
 * What {@see ephpm_ratelimit()} would say to a hit of cost 1, without counting it.
 *
 * @param string $key as there
 * @param int $limit as there
 * @param int|float $window as there
 * @param string $policy as there
 * @return array{allowed: bool, limit: int, remaining: int, reset_after: float, retry_after: float, degraded: bool}
 * @throws ValueError if an argument is out of its range
 */
function ephpm_ratelimit_peek(string $key, int $limit, int|float $window, string $policy = "fixed"): array {}

/**
 * Decides several limits at once, and counts the hit in all of them or in none: say 5 a minute for an address and 100 an hour
 * for an account.
 *
 * Keys with the same `{tag}` (`"login:{7}:ip"`, `"login:{7}:account"`) are decided in one step at their owner. Others are asked
 * one after the other: a hit that a later one refuses is given back to those before, which count it for that moment, and for
 * good if their owner cannot be reached just then.
 *
 * @param array<array<mixed>> $rules 1 to 64 arrays, each with the arguments of {@see ephpm_ratelimit()}, in order or by name
 * @return array{
 *     allowed: bool, limit: int, remaining: int, reset_after: float, retry_after: float, degraded: bool,
 *     rules: array<array{allowed: bool, limit: int, remaining: int, reset_after: float, retry_after: float, degraded: bool}>
 * }
 *     what the strictest rule says (the one that refuses for the longest, or has the least room left), and under `rules` what
 *     each says, with the keys of $rules. `allowed` there is whether that rule had room
 * @throws ValueError if a rule is not as it should be
 */
function ephpm_ratelimit_multi(array $rules): array {}

/**
 * Forgets what was counted for a key: the whole limit is there again, on all hosts.
 *
 * @param string $key as for {@see ephpm_ratelimit()}
 * @return bool whether anything was remembered; false on a refusal
 * @throws ValueError if the key is empty or too long
 */
function ephpm_ratelimit_reset(string $key): bool {}

/**
 * Applies the `ephpm_ratelimit.` settings to one request of a long-running server, and counts it. Where the extension has applied
 * them at the request's start, as under php-fpm, it counts nothing and changes nothing.
 *
 * @param array<mixed> $server the request's variables, named as in $_SERVER. Without REMOTE_ADDR the request has no limit
 * @return array{status: ?int, headers: array<string, string>, body: string, ticket?: int} with a status, the whole response of a refusal.
 *     Without one the request may go on, and its response gets the headers. Pass a ticket to {@see ephpm_ratelimit_finish()}
 */
function ephpm_ratelimit_request(array $server): array {}

/**
 * Ends a request of a long-running server: frees its place, charges its time, and refunds it if its status does not count.
 *
 * @param int $ticket of {@see ephpm_ratelimit_request()}, in the same process and thread
 * @param int $status the HTTP status of the response. With any other number the request stays counted
 * @param string $challenge its header WWW-Authenticate. A 401 that only asks for a password does not count
 * @return bool whether the ticket was open
 */
function ephpm_ratelimit_finish(int $ticket, int $status = 0, string $challenge = ""): bool {}

/**
 * Refuses a client's requests before their scripts run, on all hosts. It replaces an earlier block of that client.
 *
 * @param string $client an address (of IPv6: its network of `ephpm_ratelimit.ipv6_prefix` bits), a network, a value of
 *     `ephpm_ratelimit.key`, or a `request:` key of {@see ephpm_ratelimit_top()}. 1 to 1,024 bytes
 * @param int|float $seconds above 0, at most ten years
 * @return bool false on a refusal, with a warning
 * @throws ValueError if the client is empty, too long or has an invalid prefix length, or the time is out of range
 */
function ephpm_ratelimit_block(string $client, int|float $seconds): bool {}

/**
 * Lists the current bans of all hosts, by client.
 *
 * @param bool $all_namespaces also those of other pools
 * @return list<array{client: string, namespace: string, rule: string, retry_after: float, name?: string}> `rule` is empty for a block by
 *     hand. `retry_after` is in seconds
 */
function ephpm_ratelimit_bans(bool $all_namespaces = false): array {}

/**
 * Lists the rules that requests of this namespace have met lately, with their changes for all clients.
 *
 * @return list<array{rule: string, setting: string, limit: int|float, mode: string, observed_limit: int|float|null, idle: float}>
 *     worker time and `idle` are in seconds
 */
function ephpm_ratelimit_rules(): array {}

/**
 * Says what one client has used of each rule, on all hosts. It counts nothing.
 *
 * @param string $client an address, a value of `ephpm_ratelimit.key`, or a client or key as a list shows it
 * @return list<array{rule: string, setting: string, limit: int|float, mode: string, observed_limit: int|float|null, used: int|float, remaining: int|float, reset_after: float, blocked_for: float}>
 *     worker time, `reset_after` and `blocked_for` are in seconds
 * @throws ValueError if the client is empty, too long, or an unknown fingerprint
 */
function ephpm_ratelimit_usage(string $client): array {}

/**
 * Forgets what one client has used of one rule. Its other counts and all blocks stay.
 *
 * @param string $rule a name of {@see ephpm_ratelimit_rules()}
 * @param string $client as for {@see ephpm_ratelimit_usage()}
 * @return bool whether it had a count; false on a refusal, with a warning
 * @throws ValueError if the rule is unknown, or the client is invalid
 */
function ephpm_ratelimit_reset_rule(string $rule, string $client): bool {}

/**
 * Sets a rule's amount or mode on all hosts, within a second. The change survives restarts and a full memory.
 *
 * @param string $rule a name of {@see ephpm_ratelimit_rules()}, or "all"
 * @param string $to an amount, one of "enforce", "observe" and "off", or both, as in "20 observe"
 * @param ?string $client as for {@see ephpm_ratelimit_usage()}, or a network; null for all clients
 * @param int|float $ttl seconds; 0 for good
 * @return bool false on a refusal, with a warning
 * @throws ValueError if the rule is unknown, or the change, the client or the TTL is invalid
 */
function ephpm_ratelimit_change(string $rule, string $to, ?string $client = null, int|float $ttl = 0): bool {}

/**
 * Lists the changes of this namespace, by rule and client.
 *
 * @return list<array{rule: string, to: string, client: ?string, ttl: ?float}> `ttl` is in seconds; null for good
 */
function ephpm_ratelimit_changes(): array {}

/**
 * Takes back the change that has this rule and this client. Counts and bans stay.
 *
 * @param ?string $rule null for all changes of the client, or without a client for every change
 * @param ?string $client as for {@see ephpm_ratelimit_change()}
 * @return int how many there were; 0 on a refusal, with a warning
 * @throws ValueError if the rule or the client is empty or invalid
 */
function ephpm_ratelimit_clear_changes(?string $rule = null, ?string $client = null): int {}

/**
 * Describes the settings of this process, and says what is wrong with them. It changes nothing.
 *
 * @param string $location a value of EPHPM_RATELIMIT
 * @param ?string $pool the name of a pool of php-fpm; null for this process's
 * @param array<string, string> $entries what that pool sets
 * @param list<string> $lines those entries as they are typed, such as "ephpm_ratelimit.ban = On". PHP makes "1" of that
 * @return array{settings: list<array{entry: string, value: string, default: string, meaning: string}>, rules: list<array{rule: string, setting: string, limit: int|float, mode: string, observed_limit: int|float|null}>, faults: list<string>}
 * @throws ValueError if an entry is no string
 */
function ephpm_kv_check(string $location = "", ?string $pool = null, array $entries = [], array $lines = []): array {}

/**
 * The keys of this namespace that match a pattern, in no order. It takes no lock, and other requests do not wait for it.
 *
 * Limits and PHP's sessions are not listed. A session id within another key is shown, and matched, as `***`. Like a read, the
 * list may lag behind other hosts' writes by some milliseconds. If an owner is unreachable, it has this host's copies, and
 * {@see ephpm_kv_degraded()} is true.
 *
 * @param string $pattern as in Redis: `*`, `?`, `[a-z]`, `[^a]`, and a backslash before a literal; at most 1,024 bytes
 * @param bool $local only the keys that this host holds, as owner or as a copy; it asks no other host
 * @return list<string>
 * @throws ValueError if the pattern is too long
 */
function ephpm_kv_keys(string $pattern = "*", bool $local = false): array {}

/**
 * One page of {@see ephpm_kv_keys()}. A page ends after `$count` keys or about 16,000 entries, so it may be empty and still
 * have a next one. A key that exists throughout is found. It may come twice if a host joins or leaves meanwhile.
 *
 * @param string|int $cursor "0" or 0, then the one of the previous page; it is valid on every host of the cluster. With an
 *     integer, a page may have more than $count keys
 * @param string|null $pattern the same for every page; null: all keys
 * @param int $count most keys in this page, at least 1
 * @param bool $local only the keys that this host holds
 * @return ($cursor is int ? array{int, list<string>} : array{string, list<string>}) the next cursor, "0" or 0 at the end, and the keys
 * @throws ValueError if the cursor is none, the pattern is too long, or the count is below 1
 */
function ephpm_kv_scan(string|int $cursor = "0", ?string $pattern = "*", int $count = 1000, bool $local = false): array {}

/**
 * How many keys of {@see ephpm_kv_keys()} begin with a prefix.
 *
 * @param string $prefix literal bytes, at most 1,024; empty for all keys
 * @param bool $local only the keys that this host holds
 * @return int
 * @throws ValueError if the prefix is too long
 */
function ephpm_kv_count_prefix(string $prefix, bool $local = false): int {}

/**
 * Deletes the keys of this namespace that begin with a prefix, on all hosts. Limits and PHP's sessions stay. It is not atomic: a
 * key that is written meanwhile may stay. Keys of an unreachable owner are deleted as by {@see ephpm_kv_del()}, degraded.
 *
 * @param string $prefix 1 to 1,024 literal bytes
 * @return int how many keys it has deleted
 * @throws ValueError if the prefix is empty or too long
 */
function ephpm_kv_del_prefix(string $prefix): int {}

/**
 * The limits that have refused most hits lately, on all hosts together. Each host tracks 64 keys and favours the heavy ones, so
 * the counts are lower bounds when more clients are refused.
 *
 * @param int $count most rows, at least 1
 * @param bool $all_namespaces also the limits of other pools
 * @return list<array{
 *     key: string, namespace: string, limit: int, window: float, policy: string, recent: int, refused: int,
 *     remaining: int, retry_after: float, name?: string, observed?: bool
 * }> `recent` counts the last one to two minutes, and decides the order; `refused` the last five to six. `remaining` and
 *     `retry_after` (seconds) are those of now. A key of over about 170 bytes ends in `...`, and has those of its last refusal.
 * @throws ValueError if the count is below 1
 */
function ephpm_ratelimit_top(int $count = 20, bool $all_namespaces = false): array {}

/**
 * Resets every limit of a client and lifts its bans, on all hosts. It cannot find a client in a key that the application has hashed.
 *
 * @param string $client an address in any spelling, which also finds its network; a whole part of a key, as `anne` in
 *     `login:anne`; or a key of {@see ephpm_ratelimit_top()}. 1 to 1,024 bytes
 * @param bool $all_namespaces also the limits of other pools
 * @return int how many limits it has reset
 * @throws ValueError if the client is empty or too long
 */
function ephpm_ratelimit_unblock(string $client, bool $all_namespaces = false): int {}

/**
 * Names the user of the open session. Call it once, at the login. The name lasts as long as the session, also over
 * `session_regenerate_id()`. It needs `session.save_handler=ephpm_kv`.
 *
 * @param string $user 1 to 256 bytes
 * @return bool false if another request has ended the session; with a warning, if no such session is open or the memory is full
 * @throws ValueError if the user is empty or too long
 */
function ephpm_kv_session_user(string $user): bool {}

/**
 * Ends all sessions of a user in this namespace, on all hosts. A request that has one open runs on, but does not write it back.
 * To keep the caller's own session, call {@see ephpm_kv_session_user()} again afterwards.
 *
 * @param string $user as {@see ephpm_kv_session_user()} has named it
 * @return int how many sessions it has ended
 * @throws ValueError if the user is empty or too long
 */
function ephpm_kv_end_sessions(string $user): int {}

/**
 * Counts the sessions of this namespace on all hosts. It shows no id.
 *
 * @return array{sessions: int, users: list<array{user: string, sessions: int}>} the users are sorted by name
 */
function ephpm_kv_sessions(): array {}

/**
 * Tells `ephpm-kv switch` that this request keeps its session in two stores. The extension's and the library's pairs call it.
 *
 * @param bool $is_primary whether ephpm_kv is the store that answers
 * @param bool $secondary_failed adds 1 to `ephpm_kv_session_secondary_failures_total`
 * @return void
 */
function ephpm_kv_session_pair(bool $is_primary, bool $secondary_failed = false): void {}

/**
 * Why the last answer was degraded.
 *
 * @return string a label of `ephpm_kv_degraded_reasons_total`, a colon, and a sentence; empty if it was not degraded
 */
function ephpm_kv_degraded_reason(): string {}

/**
 * Asks every host of the view for its version, state and activity. A host that has just gone silent costs up to a second.
 *
 * @return list<array{
 *     node_id: string, version: string, state: string, reason: string, entries: int, memory_used: int, memory_total: int,
 *     history: list<array{age: float, calls: int, remote: int, degraded: int, refused: int, memory_used: int}>,
 *     zone: string,
 *     hit_history: list<array{age: float, cache_hits: int, cache_misses: int, read_hits: int, read_misses: int}>
 * }> as {@see ephpm_kv_info()} there. The state is `unknown` without an answer. `history` has
 *     running totals of the last 15 minutes, oldest first; `age` is in seconds.
 *     `hit_history` is alike. It and `zone` are empty without an answer, and for a host of release 0.3.0 or older.
 */
function ephpm_kv_hosts(): array {}

/**
 * What takes this host's memory, in all namespaces, largest first. Tombstones and expired entries are left out.
 *
 * @return list<array{namespace: string, kind: string, prefix: string, entries: int, bytes: int}> `kind` is counters, values,
 *     sessions or limits. `prefix` is the first word of the keys. `bytes` is an estimate.
 */
function ephpm_kv_usage(): array {}

/**
 * Adds $by only if the result is from $min to $max: a stock, seats, credit. A missing key starts at 0, and expires in $ttl
 * seconds. It is a conditional write. Plain increments of the key ignore the bounds.
 *
 * @param string $key 1 to 1024 bytes
 * @param int $by the amount, which may be negative
 * @param int $min the least result
 * @param int $max the greatest result
 * @param int|float $ttl seconds; 0: no expiry
 * @param string|null $kind as with {@see ephpm_kv_incr()}
 * @return int|false the new value, or false if that would be out of bounds. Errors: false on a refusal. ephpm_kv_degraded() is
 *     true if it could not decide: without an owner, with an owner of release 0.2.0, or in full memory.
 * @throws ValueError if an argument is out of range
 */
function ephpm_kv_incr_within(string $key, int $by, int $min, int $max, int|float $ttl = 0, ?string $kind = null): int|false {}

/**
 * Hands out what the counters with $prefix have gained, as a numbered batch. The counters keep their values. Store the amounts
 * and the number in one transaction, and pass that number as $committed next time; at first 0. Until then you get the same
 * batch again, so each amount arrives exactly once.
 *
 * @param string $prefix 1 to 1000 bytes
 * @param int $committed the last batch that the database has; at first 0
 * @return array{batch: int, amounts: array<int>, more: bool}|false batch, amounts by key, and whether more counters wait. A
 *     batch has up to about 1,000. Without amounts, batch is $committed. Errors: false on a refusal, if $committed is too old
 *     and, with no warning, without an owner. Call it again later.
 * @throws ValueError if an argument is out of range
 */
function ephpm_kv_drain(string $prefix, int $committed): array|false {}

/**
 * Reads each of $keys as ephpm_kv_get() does, with one message for each owner that it must ask.
 *
 * @param array<string|int> $keys
 * @return list<?string>|false a list of values and nulls, in the order of the keys. Errors: false on a refusal.
 * @throws ValueError if an argument is out of range
 */
function ephpm_kv_mget(array $keys): array|false {}

/**
 * Stores $values by their keys for $ttl seconds, with one message for each owner. It is no transaction.
 *
 * @param array<scalar|Stringable|null> $values converted to strings
 * @param int|float $ttl seconds; 0: no expiry
 * @param string|null $kind as with {@see ephpm_kv_set()}
 * @return bool true. Errors: false on a refusal. Any of the other values may be stored then.
 * @throws ValueError if an argument is out of range
 */
function ephpm_kv_mset(array $values, int|float $ttl = 0, ?string $kind = null): bool {}

/**
 * Makes one call for each key, with one message for each owner. It is no transaction, and the calls have no order.
 *
 * A call is a list of a name and arguments, which are not converted:
 *
 * - `['get']`, `['get_fresh']`, `['set', $value, $ttl, $kind]`, `['cas', $expected, $new, $ttl, $kind]` and `['del']`
 *   act as the functions of these names. `$ttl` and `$kind` are optional.
 * - `['get_copy']` reads this host's copy, also under a lock. It is null if this host lacks the bytes.
 * - `['fill', $value, $ttl]` stores a cached value unless the key exists. No quorum confirms it, so it is no lock.
 * - `['unlock_async', $token]` releases a lock, and does not wait. If that is lost, a named holder's lock stays
 *   until its expiry.
 *
 * @param array<list<string|int|float|null>> $calls at most 4,096, by key
 * @return array<string|bool|null> by key, in the same order: a read's value, or whether a write was applied. Null for a
 *     release, on a refusal, and, without a warning, for a `cas` or `fill` that no owner has answered
 * @throws ValueError if a key or a call is invalid
 */
function ephpm_kv_parallel(array $calls): array {}

/**
 * Measures a value without fetching it.
 *
 * @param string $key 1 to 1024 bytes
 * @return int its length in bytes, or 0 for a missing key. Errors: 0 on a refusal.
 * @throws ValueError if an argument is out of range
 */
function ephpm_kv_strlen(string $key): int {}

/**
 * This is ephpm_kv_exists() for scripts of ePHPm. There are no hashes.
 *
 * @param string $key 1 to 1024 bytes
 * @return string "string" or "none". Errors: "none" on a refusal.
 * @throws ValueError if an argument is out of range
 */
function ephpm_kv_type(string $key): string {}

/**
 * Takes a lock for at most $ttl seconds, and sleeps up to $wait seconds for it. The lock ends with its request or process,
 * however that ends. If the whole host dies, only the TTL ends it. The longest waiter is next. With 2 to 1,000 $holders it is a
 * semaphore of so many places. A lock for a named $holder (1 to 200 bytes) outlives the request, so another process can release
 * it. The token of a single holder is then that name.
 *
 * @param string $key 1 to 1024 bytes
 * @param int|float $ttl seconds; 0: no expiry
 * @param int|float $wait seconds; 0: one attempt
 * @param int $holders 1 to 1000; with several, the key has at most 1000 bytes
 * @param string|null $holder null: this request
 * @return string|false a token, or false if the lock is taken or a signal (not SIGCHLD) has ended the wait. Errors: false with
 *     ephpm_kv_degraded() true if it could not decide: without an owner, or on a refusal.
 * @throws ValueError if an argument is out of range
 */
function ephpm_kv_lock(string $key, int|float $ttl, int|float $wait = 0, int $holders = 1, ?string $holder = null): string|false {}

/**
 * Releases the lock or place of $token.
 *
 * @param string $key 1 to 1024 bytes
 * @param string $token from {@see ephpm_kv_lock()}
 * @return bool whether the token still held it. Errors: as for ephpm_kv_lock(). Unless its holder is named, the lock is then
 *     released as soon as it has an owner again.
 * @throws ValueError if an argument is out of range
 */
function ephpm_kv_unlock(string $key, string $token): bool {}

/**
 * Lets the lock or place of $token end in $ttl seconds.
 *
 * @param string $key 1 to 1024 bytes
 * @param string $token from {@see ephpm_kv_lock()}
 * @param int|float $ttl seconds; 0: no expiry
 * @return bool whether the token still holds it. Errors: as for ephpm_kv_lock().
 * @throws ValueError if an argument is out of range
 */
function ephpm_kv_extend_lock(string $key, string $token, int|float $ttl): bool {}

/**
 * The keys of {@see ephpm_kv_keys()} that have the kind `lock`: locks, and the places of semaphores.
 *
 * @return list<string> in no order; empty on a refusal
 */
function ephpm_kv_locks(): array {}

/**
 * Replaces $expected with $value, as ephpm_kv_cas() does. A $ttl of -1 keeps the expiry.
 *
 * @param string $key 1 to 1024 bytes
 * @param string $expected compared byte for byte
 * @param string $value the new value
 * @param int|float $ttl seconds; 0: no expiry
 * @param string|null $kind null: the key keeps its kind
 * @return bool whether it replaced the value. Errors: as for ephpm_kv_setnx().
 * @throws ValueError if an argument is out of range
 */
function ephpm_kv_set_if_eq(string $key, string $expected, string $value, int|float $ttl = 0, ?string $kind = null): bool {}

/**
 * Deletes a key if its value is $expected.
 *
 * @param string $key 1 to 1024 bytes
 * @param string $expected compared byte for byte
 * @return bool whether it deleted the key. Errors: as for ephpm_kv_setnx().
 * @throws ValueError if an argument is out of range
 */
function ephpm_kv_del_if_eq(string $key, string $expected): bool {}

/**
 * Deletes a key, and gives its value to one caller. For counts, use ephpm_kv_drain().
 *
 * @param string $key 1 to 1024 bytes
 * @return ?string the value, or null for a missing key. Errors: null on a refusal, if other writes come first for a second and,
 *     with no warning, without an owner.
 * @throws ValueError if an argument is out of range
 */
function ephpm_kv_getdel(string $key): ?string {}

/**
 * Reads at the owner, and then lets the key expire in $ttl seconds. 0 removes the expiry.
 *
 * @param string $key 1 to 1024 bytes
 * @param int|float $ttl seconds; 0: no expiry
 * @return ?string the value, or null for a missing key. Errors: null on a refusal.
 * @throws ValueError if an argument is out of range
 */
function ephpm_kv_getex(string $key, int|float $ttl): ?string {}

/**
 * Removes the expiry of a key.
 *
 * @param string $key 1 to 1024 bytes
 * @return bool whether it had one. Errors: false on a refusal.
 * @throws ValueError if an argument is out of range
 */
function ephpm_kv_persist(string $key): bool {}
