<?php
// What each function does is said in stubs/ephpm_kv.stub.php.

declare(strict_types=1);

use Ephpm\Kv\Polyfill\Call;
use Ephpm\Kv\Polyfill\Changes;
use Ephpm\Kv\Polyfill\Clients;
use Ephpm\Kv\Polyfill\Drain;
use Ephpm\Kv\Polyfill\Fault;
use Ephpm\Kv\Polyfill\Finder;
use Ephpm\Kv\Polyfill\Host;
use Ephpm\Kv\Polyfill\Kind;
use Ephpm\Kv\Polyfill\Limits;
use Ephpm\Kv\Polyfill\Locks;
use Ephpm\Kv\Polyfill\Parallel;
use Ephpm\Kv\Polyfill\Rule;
use Ephpm\Kv\Polyfill\Store;

function ephpm_kv_incr(string $key, int $by = 1, ?string $kind = null): int|false
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('incr', false, static fn(Store $keys) => $keys->add($key, $by, null, $kind));
}

function ephpm_kv_incr_ttl(string $key, int $by, int|float $ttl, ?string $kind = null): int|false
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('incr', false, static fn(Store $keys) => $keys->add($key, $by, $ttl, $kind));
}

function ephpm_kv_del(string $key): int
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('del', 0, static fn(Store $keys) => (int)$keys->delete($key));
}

function ephpm_kv_expire(string $key, int|float $ttl): bool
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('expire', false, static fn(Store $keys) => $keys->expire($key, $ttl));
}

function ephpm_kv_decr(string $key, int $by = 1, ?string $kind = null): int|false
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('incr', false, static fn(Store $keys) => $keys->add($key, -$by, null, $kind));
}

function ephpm_kv_incr_by(string $key, int $by, ?string $kind = null): int|false
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('incr', false, static fn(Store $keys) => $keys->add($key, $by, null, $kind));
}

function ephpm_kv_incr_async(string $key, int $by = 1, int|float $ttl = 0, ?string $kind = null): void
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    $call->run('incr', false, static fn(Store $keys) => $keys->add($key, $by, $ttl, $kind));
}

function ephpm_kv_incr_multi(array $deltas, int|float|null $ttl = null, ?string $kind = null): array
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    foreach ($deltas as $key => $by) {
        $call->checkKeys('deltas', [$key]);
        if (!is_int($by)) {
            $given = get_debug_type($by) . ' given for key "' . Fault::shown((string)$key) . '"';
            $call->fail('deltas', "must contain only values of type int, $given", TypeError::class);
        }
    }
    $counts = [];
    foreach ($deltas as $key => $by) {
        $counts[$key] = $call->run('incr', false, static fn(Store $keys) => $keys->add((string)$key, $by, $ttl, $kind), (string)$key);
    }
    return $counts;
}

function ephpm_kv_get(string $key): ?string
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('get', null, static fn(Store $keys) => Host::here()->metrics->read($keys->get($key)));
}

function ephpm_kv_get_fresh(string $key): ?string
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('get', null, static fn(Store $keys) => Host::here()->metrics->read($keys->get($key)));
}

function ephpm_kv_wait(string $key, int $last_version, int $timeout_ms): array|false
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('get', false, static fn(Store $keys) => $keys->wait($key, max(0, $last_version), $timeout_ms));
}

function ephpm_kv_set(string $key, string $value, int|float $ttl = 0, ?string $kind = null): bool
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('set', false, static fn(Store $keys) => $keys->set($key, $value, $ttl, $kind));
}

function ephpm_kv_setnx(string $key, string $value, int|float $ttl = 0, ?string $kind = null): bool
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('setnx', false, static fn(Store $keys) => $keys->replace($key, null, $value, $ttl, $kind));
}

function ephpm_kv_append(string $key, string $value, ?string $kind = null): int|false
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('append', false, static fn(Store $keys) => $keys->append($key, $value, $kind));
}

function ephpm_kv_cas(string $key, ?string $expected, ?string $new, int|float $ttl = 0, ?string $kind = null): bool
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('cas', false, static fn(Store $keys) => $keys->replace($key, $expected, $new, $ttl, $kind));
}

function ephpm_kv_exists(string $key): bool
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('get', false, static fn(Store $keys) => $keys->get($key) !== null);
}

function ephpm_kv_ttl(string $key): int
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    $left = $call->run('get', -2, static fn(Store $keys) => $keys->left($key));
    return $left < 0 ? $left : intdiv($left + 999, 1000);
}

function ephpm_kv_pttl(string $key): int
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('get', -2, static fn(Store $keys) => $keys->left($key));
}

function ephpm_kv_flush_all(): bool
{
    $call = new Call(__FUNCTION__, func_num_args(), []);
    return $call->run('del', false, static fn(Store $keys) => $keys->clear());
}

function ephpm_kv_degraded(): bool
{
    new Call(__FUNCTION__, func_num_args(), []);
    return Call::$undecided !== null;
}

function ephpm_kv_owner(string $key): string
{
    new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return Host::here()->info()['node_id'];
}

function ephpm_kv_info(): array
{
    new Call(__FUNCTION__, func_num_args(), []);
    return Host::here()->info();
}

function ephpm_kv_count_lookups(int $hits, int $misses): void
{
    new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    Host::here()->metrics->count('ephpm_kv_cache_hits_total', $hits);
    Host::here()->metrics->count('ephpm_kv_cache_misses_total', $misses);
}

function ephpm_kv_metrics(): string
{
    new Call(__FUNCTION__, func_num_args(), []);
    return Host::here()->metrics();
}

function ephpm_kv_lock_token(): string
{
    new Call(__FUNCTION__, func_num_args(), []);
    return Kind::TOKEN . bin2hex(random_bytes(8));
}

function ephpm_kv_save(): array
{
    new Call(__FUNCTION__, func_num_args(), []);
    return [['node_id' => ephpm_kv_info()['node_id'], 'file' => '', 'error' => 'PHP lacks the extension ephpm_kv']];
}

function ephpm_kv_export(string $cursor = "0"): array|false
{
    new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    trigger_error('ephpm_kv_export(): cannot go on: PHP lacks the extension ephpm_kv', E_USER_WARNING);
    return false;
}

function ephpm_kv_import(array $records, string $mode = "add"): array|false
{
    new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    trigger_error('ephpm_kv_import(): cannot go on: PHP lacks the extension ephpm_kv', E_USER_WARNING);
    return false;
}

function ephpm_kv_forget(array $node_ids): bool
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    $isWrong = static fn(mixed $id): bool => !is_string($id) || $id === '' || strlen($id) > 64;
    if ($node_ids === [] || count($node_ids) > 256 || array_filter($node_ids, $isWrong) !== []) {
        $call->fail('node_ids', 'must contain 1 to 256 strings of 1 to 64 bytes');
    }
    $why = Host::here()->enabled ? 'no cluster is configured' : 'ephpm_kv is disabled';
    trigger_error("ephpm_kv_forget(): removed no voter: $why", E_USER_WARNING);
    return false;
}

function ephpm_ratelimit(string $key, int $limit, int|float $window, int $cost = 1, string $policy = "fixed"): array
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return Limits::one($call, $key, Rule::of($policy, $limit, $window), $cost);
}

function ephpm_ratelimit_peek(string $key, int $limit, int|float $window, string $policy = "fixed"): array
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return Limits::one($call, $key, Rule::of($policy, $limit, $window), counts: false);
}

function ephpm_ratelimit_multi(array $rules): array
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return Limits::all($call, $rules);
}

function ephpm_ratelimit_reset(string $key): bool
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('del', false, static fn(Store $keys, Store $limits) => $limits->delete($key));
}

/** Without the extension, PHP has no `ephpm_ratelimit.` settings. So no request has a limit, as at a request's start. */
function ephpm_ratelimit_request(array $server): array
{
    new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return ['status' => null, 'headers' => [], 'body' => ''];
}

function ephpm_kv_keys(string $pattern = "*", bool $local = false): array
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('get', [], static fn(Store $keys) => Finder::matching($keys, $pattern));
}

function ephpm_kv_scan(string|int $cursor = "0", ?string $pattern = "*", int $count = 1000, bool $local = false): array
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return is_int($cursor)
        ? $call->run('get', [0, []], static fn(Store $keys) => Finder::pageByNumber($keys, $cursor, $pattern ?? '*', $count))
        : $call->run('get', ['0', []], static fn(Store $keys) => Finder::page($keys, $cursor, $pattern ?? '*', $count));
}

function ephpm_kv_count_prefix(string $prefix, bool $local = false): int
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    $pattern = addcslashes($prefix, '*?[\\') . '*';
    return $call->run('get', 0, static fn(Store $keys) => count(Finder::matching($keys, $pattern)));
}

function ephpm_kv_del_prefix(string $prefix): int
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    if ($prefix === '') {
        $call->fail('prefix', 'must not be empty');
    }
    return $call->run('del', 0, static fn(Store $keys) => Finder::deletePrefix($keys, $prefix));
}

function ephpm_ratelimit_top(int $count = 20, bool $all_namespaces = false): array
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('get', [], static fn() => Clients::top($count));
}

function ephpm_ratelimit_unblock(string $client, bool $all_namespaces = false): int
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('del', 0, static fn(Store $keys, Store $limits) => Clients::unblock($limits, $client));
}

function ephpm_ratelimit_finish(int $ticket, int $status = 0, string $challenge = ""): bool
{
    new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return false;
}

function ephpm_ratelimit_block(string $client, int|float $seconds): bool
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    $key = Clients::blockKey($client) ?? $call->fail('client', 'must have a valid prefix length after the slash');
    return $call->run('set', false, static fn(Store $keys, Store $limits) => Clients::block($limits, $key, $seconds), $client);
}

function ephpm_ratelimit_bans(bool $all_namespaces = false): array
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('get', [], static fn(Store $keys, Store $limits) => Clients::bans($limits));
}

function ephpm_ratelimit_rules(): array
{
    new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return [];
}

function ephpm_ratelimit_usage(string $client): array
{
    new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return [];
}

function ephpm_ratelimit_reset_rule(string $rule, string $client): bool
{
    new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return false;
}

function ephpm_ratelimit_change(string $rule, string $to, ?string $client = null, int|float $ttl = 0): bool
{
    new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return Host::here()->enabled && Changes::set($rule, $to, $client, $ttl);
}

function ephpm_ratelimit_changes(): array
{
    new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return Changes::all();
}

function ephpm_ratelimit_clear_changes(?string $rule = null, ?string $client = null): int
{
    new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return Changes::clear($rule, $client);
}

function ephpm_kv_check(string $location = "", ?string $pool = null, array $entries = [], array $lines = []): array
{
    new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return ['settings' => [], 'rules' => [], 'faults' => ['PHP lacks the extension ephpm_kv']];
}

function ephpm_kv_session_user(string $user): bool
{
    new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    trigger_error(__FUNCTION__ . '(): no session is open with session.save_handler=ephpm_kv', E_USER_WARNING);
    return false;
}

function ephpm_kv_end_sessions(string $user): int
{
    new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return 0;
}

function ephpm_kv_sessions(): array
{
    new Call(__FUNCTION__, func_num_args(), []);
    return ['sessions' => 0, 'users' => []];
}

function ephpm_kv_session_pair(bool $is_primary, bool $secondary_failed = false): void
{
    new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    Host::here()->metrics->count('ephpm_kv_session_secondary_failures_total', (int)$secondary_failed);
}

function ephpm_kv_degraded_reason(): string
{
    new Call(__FUNCTION__, func_num_args(), []);
    return Call::$undecided ?? '';
}

function ephpm_kv_hosts(): array
{
    new Call(__FUNCTION__, func_num_args(), []);
    return Host::here()->hosts();
}

function ephpm_kv_usage(): array
{
    new Call(__FUNCTION__, func_num_args(), []);
    return Finder::usage(Host::here()->keys, Host::here()->limits);
}

function ephpm_kv_lock(string $key, int|float $ttl, int|float $wait = 0, int $holders = 1, ?string $holder = null): string|false
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    if ($holders > 1 && strlen($key) > Locks::KEY_MAX) {
        $call->fail('key', 'must be at most 1000 bytes long for several holders');
    }
    $take = static fn(Store $keys) => Locks::take($keys, $key, $ttl, $wait, $holders, $holder ?? ephpm_kv_lock_token());
    return $call->decide('setnx', $take, ['granted', 'taken']);
}

function ephpm_kv_unlock(string $key, string $token): bool
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->decide('cas', static fn(Store $keys) => $keys->replace(Locks::keyOf($key, $token), $token, null, 0, null));
}

function ephpm_kv_extend_lock(string $key, string $token, int|float $ttl): bool
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->decide('cas', static fn(Store $keys) => $keys->replace(Locks::keyOf($key, $token), $token, $token, $ttl, 'lock'));
}

function ephpm_kv_locks(): array
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('get', [], static fn(Store $keys) => Locks::all($keys));
}

function ephpm_kv_incr_within(string $key, int $by, int $min, int $max, int|float $ttl = 0, ?string $kind = null): int|false
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    if ($min > $max) {
        $call->fail('max', 'must be greater than or equal to argument #3 ($min)');
    }
    return $call->decide('incr', static fn(Store $keys) => $keys->addWithin($key, $by, $min, $max, $ttl, $kind), ['counted', 'out_of_bounds']);
}

function ephpm_kv_drain(string $prefix, int $committed): array|false
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    if ($prefix === '' || strlen($prefix) > 1000) {
        $call->fail('prefix', $prefix === '' ? 'must not be empty' : 'must be at most 1000 bytes long');
    }
    if ($committed < 0 || $committed === PHP_INT_MAX) {
        $call->fail('committed', 'must be 0 or the number of a batch');
    }
    $next = static fn(Store $keys) => (new Drain($call, $keys, $prefix))->next($committed);
    return $call->run('cas', false, $next, $prefix, static fn() => $call->count('failed'));
}

function ephpm_kv_mget(array $keys): array|false
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    $names = array_values($call->strings('keys'));
    $call->checkKeys('keys', $names);
    return Host::here()->enabled ? array_map(ephpm_kv_get(...), $names) : false;
}

function ephpm_kv_mset(array $values, int|float $ttl = 0, ?string $kind = null): bool
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    $values = $call->strings('values');
    $call->checkKeys('values', array_keys($values));
    if (array_filter($values, static fn(string $value): bool => strlen($value) > Host::here()->valueMax) !== []) {
        $call->fail('values', 'must contain no value that is longer than ephpm_kv.value_max');
    }
    foreach ($values as $key => $value) {
        if (!$call->run('set', false, static fn(Store $keys) => $keys->set((string)$key, $value, $ttl, $kind), (string)$key)) {
            return false;
        }
    }
    return Host::here()->enabled;
}

function ephpm_kv_parallel(array $calls): array
{
    return Parallel::run(new Call(__FUNCTION__, func_num_args(), get_defined_vars()), $calls);
}

function ephpm_kv_getdel(string $key): ?string
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    $value = ephpm_kv_get($key);
    return $value !== null && $call->run('cas', false, static fn(Store $keys) => $keys->delete($key)) ? $value : null;
}

function ephpm_kv_getex(string $key, int|float $ttl): ?string
{
    new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    $value = ephpm_kv_get($key);
    return $value !== null && ephpm_kv_expire($key, $ttl) ? $value : null;
}

function ephpm_kv_persist(string $key): bool
{
    new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return ephpm_kv_pttl($key) > 0 && ephpm_kv_expire($key, 0);
}

function ephpm_kv_strlen(string $key): int
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('get', 0, static fn(Store $keys) => strlen($keys->get($key) ?? ''));
}

function ephpm_kv_type(string $key): string
{
    new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return ephpm_kv_exists($key) ? 'string' : 'none';
}

function ephpm_kv_set_if_eq(string $key, string $expected, string $value, int|float $ttl = 0, ?string $kind = null): bool
{
    $call = new Call(__FUNCTION__, func_num_args(), [...get_defined_vars(), 'ttl' => $ttl == -1 ? 0 : $ttl]);
    return $call->run('cas', false, static fn(Store $keys) => $keys->replace($key, $expected, $value, $ttl, $kind));
}

function ephpm_kv_del_if_eq(string $key, string $expected): bool
{
    $call = new Call(__FUNCTION__, func_num_args(), get_defined_vars());
    return $call->run('cas', false, static fn(Store $keys) => $keys->replace($key, $expected, null, 0, null));
}
