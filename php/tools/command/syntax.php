<?php

// The commands and options.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

const VERSION = '0.5.0';
const HELP = <<<'END'
    Usage: ephpm-kv [OPTIONS] COMMAND

      status                    what is wrong, the hit rate, and the members with their versions
      why [KEY]                 why answers are degraded; ends with 1 if they are
      ping                      whether the server's node answers
      ready                     a probe: ends with 0 if this host has joined and has its copies
      check [FILE...]           the settings of php.ini and of php-fpm's files, in words; ends with 1 if one is wrong;
                                --location TEXT: with this EPHPM_RATELIMIT
      keys [PATTERN]            list keys, as in 'user:*'; --local: those on this host
      count [PREFIX]            count keys; --local
      get KEY
      mget KEY...               several values, one a line
      strlen KEY                the bytes of a value
      set KEY VALUE             --ttl TIME: seconds, or as in 5m, 1h, 7d
      incr KEY                  --by N; --min N, --max N: only if the result is within these
      ttl KEY
      persist KEY               remove the expiry
      del KEY...                --prefix: delete all keys that begin with these
      owner KEY                 the host that decides about a key
      locks [KEY]               all locks, or all holders of one key
      unlock KEY TOKEN          release a lock or place; its holder is not told
      drains                    the drained prefixes, each with its last batch
      limits                    the most refused clients of all pools; --count N
      limit                     the rules of requests, and their changes
      limit RULE CHANGE...      set an amount, or enforce, observe or off, on all hosts; RULE may be all;
                                --client CLIENT: only for one; --for TIME
      limit [RULE] --clear      take back one change, or all; --client CLIENT
      usage CLIENT              what a client has used of each rule
      reset RULE CLIENT         forget what a client has used of one rule
      block CLIENT TIME         refuse the requests of an address, a network or a key
      bans                      the banned and blocked clients of all pools
      unblock CLIENT            lift the bans and reset the limits of an address, a name or a key
      sessions [USER]           count sessions by user; --end: log that user out
      memory                    this host's memory by kind and by prefix; --count N
      forget NODE...            go on without hosts that are dead for good
      save                      write the snapshots of all hosts now
      export FILE               write the keys of all pools to a file, or with - to a pipe
      import SOURCE             add the keys of an export, or the strings of redis://HOST:PORT/DB;
                                --replace: overwrite existing keys; --dry-run: only count;
                                --restart-drains: although drains then hand out their totals again.
                                Of Redis, with its password in REDISCLI_AUTH: --only PREFIX; --rename NEW_PREFIX;
                                --kind KIND; --sessions PREFIX: its sessions; --laravel COOKIE: those of Laravel;
                                for rediss://: --cacert FILE; --cert FILE; --key FILE
      switch [REDIS...]         whether the next step of a switch of sessions is safe; ends with 1 if it is not;
                                --back: on the way back; --sessions, --laravel and the files of TLS as for import

      --json                    print JSON
      -n, --namespace NAME      the ephpm_kv.namespace of a pool
      -c, --ini FILE            the server's php.ini, if the machine has several
      --socket NAME             or the server's host socket
      -h, --help                print this text
      --version                 print the version of this command
      --                        end the options: what follows may begin with a dash

    END;

/** By command: the fewest and the most arguments, and its own options. */
const COMMANDS = [
    'status' => [0, 0],
    'members' => [0, 0],
    'why' => [0, 1],
    'ping' => [0, 0],
    'ready' => [0, 0],
    'keys' => [0, 1, 'local'],
    'count' => [0, 1, 'local'],
    'get' => [1, 1],
    'set' => [2, 2, 'ttl'],
    'incr' => [1, 1, 'by', 'min', 'max'],
    'ttl' => [1, 1],
    'del' => [1, PHP_INT_MAX, 'prefix'],
    'owner' => [1, 1],
    'mget' => [1, PHP_INT_MAX],
    'strlen' => [1, 1],
    'persist' => [1, 1],
    'locks' => [0, 1],
    'unlock' => [2, 2],
    'drains' => [0, 0],
    'block' => [2, 2],
    'bans' => [0, 0],
    'usage' => [1, 1],
    'reset' => [2, 2],
    'limit' => [0, 3, 'client', 'for', 'clear'],
    'check' => [0, PHP_INT_MAX, 'location'],
    'limits' => [0, 0, 'count'],
    'unblock' => [1, 1],
    'sessions' => [0, 1, 'end'],
    'memory' => [0, 0, 'count'],
    'forget' => [1, 256],
    'save' => [0, 0],
    'export' => [1, 1],
    'import' => [
        1, 1, 'replace', 'dry-run', 'restart-drains', 'only', 'rename', 'kind', 'sessions', 'laravel',
        'cacert', 'cert', 'key',
    ],
    'switch' => [0, PHP_INT_MAX, 'back', 'sessions', 'laravel', 'cacert', 'cert', 'key'],
];
const COMMON_OPTIONS = ['json', 'help', 'version', 'namespace', 'ini', 'socket'];
const SHORT_OPTIONS = ['-n' => '--namespace', '-c' => '--ini', '-h' => '--help'];
/** The options that take a value, and what it must be. */
const VALUES = [
    'namespace' => 'a name of at most 64 bytes',
    'ini' => 'a file',
    'socket' => '@name or an absolute path of at most 107 bytes',
    'ttl' => 'a whole number from 0 on',
    'by' => 'a whole number',
    'count' => 'a whole number from 1 on',
    'min' => 'a whole number',
    'max' => 'a whole number',
    'client' => 'an address, a network or a key',
    'for' => 'a time such as 90, 5m or 1h',
    'location' => 'a text',
    'only' => 'a prefix',
    'rename' => 'a prefix',
    'kind' => 'cache, keep or marker',
    'sessions' => 'a prefix',
    'laravel' => 'the name of the session cookie',
    'cacert' => 'a file',
    'cert' => 'a file',
    'key' => 'a file',
];
/** By release of the module: a function that came with it, and the commands and options that need it. */
const NEEDS = [
    '0.3' => ['ephpm_kv_lock', ['mget', 'strlen', 'persist', 'locks', 'unlock', 'block', 'bans', '--min', '--max']],
    '0.4' => ['ephpm_kv_check', ['limit', 'usage', 'reset', 'save', 'export', 'import']],
    '0.5' => ['ephpm_kv_session_pair', ['switch']],
];
