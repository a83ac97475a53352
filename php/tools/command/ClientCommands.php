<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** Finds clients, shuts them out, and lets them in again. */
final class ClientCommands extends Commands
{
    public function limits(): Answer
    {
        $top = ephpm_ratelimit_top((int) ($this->options['count'] ?? 20), !$this->has('namespace'));
        $rows = array_map(static fn(array $it): array => [
            'refused 2 min' => $it['recent'],
            '6 min' => $it['refused'],
            'rule' => match (true) {
                $it['window'] > 0 => "$it[limit]/$it[window]s $it[policy]",
                $it['limit'] > 0 => "$it[limit] at once",
                default => 'ban',
            },
            'left' => $it['remaining'],
            'blocked for' => $it['retry_after'] > 0 ? ceil($it['retry_after']) . 's' : '-',
            'namespace' => $it['namespace'],
            'includes' => ($it['observed'] ?? false) ? 'observed' : '',
            'name' => $it['name'] ?? '',
            'key' => $it['key'],
        ], $top);
        return new Answer($top, table($rows, 'no client was refused in the last minutes'));
    }

    public function block(string $client, string $time): Answer
    {
        $seconds = seconds($time)
            ?: throw new UsageError("block needs whole seconds from 1 on, or a time such as 1h, not '$time'");
        $blocked = ephpm_ratelimit_block(self::client($client), $seconds);
        return new Answer($blocked, "blocked for {$seconds}s in the namespace '" . shown(self::namespace()) . "'");
    }

    public function bans(): Answer
    {
        $bans = ephpm_ratelimit_bans(!$this->has('namespace'));
        $rows = array_map(static fn(array $it): array => [
            'ends in' => ceil($it['retry_after']) . 's',
            'rule' => $it['rule'] ?: 'by hand',
            'namespace' => $it['namespace'],
            'name' => $it['name'] ?? '',
            'client' => $it['client'],
        ], $bans);
        return new Answer($bans, table($rows, 'no client is banned'));
    }

    public function unblock(string $client): Answer
    {
        $all = !$this->has('namespace');
        $before = function_exists('ephpm_ratelimit_bans') ? array_column(ephpm_ratelimit_bans($all), 'client') : [];
        $reset = ephpm_ratelimit_unblock($client, $all);
        $lifted = $before ? array_diff($before, array_column(ephpm_ratelimit_bans($all), 'client')) : [];
        $rows = array_map(static fn(string $it): array => ['no longer banned' => $it], $lifted);
        return new Answer($reset, "limits reset: $reset" . ($rows ? "\n\n" . table($rows) : ''));
    }

    public function sessions(?string $user = null): Answer
    {
        if ($user === null) {
            $all = ephpm_kv_sessions();
            $users = table($all['users'], 'none has a user: call ephpm_kv_session_user() at the login');
            return new Answer($all, 'sessions: ' . self::hintIfNone($all['sessions']) . "\n\n$users");
        }
        if ($this->has('end')) {
            $ended = ephpm_kv_end_sessions($user);
            self::hint();
            return new Answer($ended, "sessions ended: $ended");
        }
        $byUser = array_column(ephpm_kv_sessions()['users'], 'sessions', 'user');
        return Answer::integer(self::hintIfNone($byUser[$user] ?? 0));
    }
}
