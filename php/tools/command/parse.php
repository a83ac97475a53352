<?php

// Reads the command line.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/**
 * Understands every word, or throws. It runs before the command looks for a server.
 *
 * @param list<string> $words
 * @return array{string, list<string>, array<string, string>} the command, its arguments, and the options
 */
function parse(array $words): array
{
    [$arguments, $options, $doubtful] = split($words);
    $typed = array_shift($arguments);
    if ($typed === 'help' || isset($options['help'])) {
        exit(HELP);
    }
    $command = $typed === null || $typed === 'state' ? 'status' : $typed;
    $rule = COMMANDS[$command] ?? [0, 0];
    [$fewest, $most] = $rule;
    $isKnown = array_key_exists($command, COMMANDS);
    // The value of an unknown option looks like a command or an argument. So the option is the cause to name.
    foreach (array_diff(array_keys($options), COMMON_OPTIONS, array_slice($rule, 2)) as $option) {
        if ($isKnown || !is_option("$option")) {
            throw new UsageError("--$option is not an option" . ($isKnown ? " of $command" : ''));
        }
    }
    // A word such as -abc is an argument only if the command is incomplete without it, or if it is the only argument
    // and resembles none of the options.
    foreach ($isKnown && count($arguments) <= $fewest ? [] : $doubtful as $word) {
        $meant = resembled_option($word);
        if (!$isKnown || count($arguments) > min($most, 1) || $meant !== null) {
            throw new UsageError("$word is not an option. " . ($meant === null ? 'Put' : "Write $meant, or put")
                . ' -- before arguments that begin with a dash');
        }
    }
    if (!$isKnown) {
        throw new UsageError("'$command' is not a command");
    }
    if (isset($options['version'])) {
        if ($typed !== null) {
            throw new UsageError("--version is not an option of $command");
        }
        exit((isset($options['json']) ? '"' . VERSION . '"' : 'ephpm-kv ' . VERSION) . "\n");
    }
    if (count($arguments) > $most) {
        throw new UsageError("$command has too many arguments: it does not use '$arguments[$most]'");
    }
    if (count($arguments) < $fewest) {
        $usage = matched("/^  $command ([A-Z.]+(?: [A-Z]+)?)/m", HELP);
        throw new UsageError("$command has too few arguments: it needs $usage[1]");
    }
    check_combination($command, count($arguments), $options);
    return [$command, $arguments, $options];
}

/**
 * Separates the options from the other words.
 *
 * @param list<string> $words
 * @return array{list<string>, array<string, string>, list<string>} the other words, the options, and those of the
 *     other words that may be mistyped options
 */
function split(array $words): array
{
    [$others, $options, $doubtful] = [[], [], []];
    while (($word = array_shift($words)) !== null && $word !== '--') {
        if ($match = matched('/^--([^=]+)(?:=(.*))?$/sD', SHORT_OPTIONS[$word] ?? $word)) {
            [$name, $value] = [$match[1], $match[2] ?? null];
            if (array_key_exists($name, VALUES)) {
                // If a shell variable is empty, the next option takes the place of the value.
                $value ??= preg_match('/^(--|-[a-z]$)/iD', $words[0] ?? '--') ? null : array_shift($words);
                $value = checked($name, $value ?? throw new UsageError("$word needs a value"));
                $earlier = $options[$name] ?? $value;
                if ($earlier !== $value) {
                    throw new UsageError("--$name is both '$earlier' and '$value'");
                }
            } elseif ($value !== null && is_option($name)) {
                throw new UsageError("--$name takes no value");
            }
            $options[$name] = $value ?? '';
        } elseif (preg_match('/^-[a-z]$/iD', $word)) {
            throw new UsageError("$word is not an option");
        } else {
            $others[] = $word;
            // Word processors and web pages replace hyphens with other dashes.
            if (preg_match('/^(?:-|‐|‑|–|—|−)+[a-z=]/i', $word)) {
                $doubtful[] = $word;
            }
        }
    }
    return [[...$others, ...$words], $options, $doubtful];
}

function is_option(string $name): bool
{
    return in_array($name, array_merge(COMMON_OPTIONS, ...array_values(COMMANDS)), true);
}

/** The right spelling of a word such as `-json` or `-nblog`. */
function resembled_option(string $word): ?string
{
    $name = (string) preg_replace('/^[^a-z]+|=.*/s', '', $word);
    $attached = matched('/^(-[nc])=?(.+)/s', $word);
    return is_option($name) ? "--$name" : ($attached ? "$attached[1] $attached[2]" : null);
}

/**
 * PHP would replace an invalid setting with its default, and the command would then change other keys.
 *
 * @param string $option a key of VALUES
 */
function checked(string $option, string $value): string
{
    $isWhole = (string) (int) $value === $value;
    $isValid = match ($option) {
        'namespace' => strlen($value) <= 64,
        'location', 'rename', 'sessions' => true,
        'kind' => in_array($value, ['cache', 'keep', 'marker'], true),
        'for' => (seconds($value) ?? 0) > 0,
        'socket' => preg_match('~^(auto|[@/].{1,106})$~isD', $value) === 1,
        'ttl' => seconds($value) !== null,
        'by', 'min', 'max' => $isWhole,
        'count' => $isWhole && (int) $value >= 1,
        default => $value !== '',
    };
    return $isValid ? $value : throw new UsageError("--$option needs " . VALUES[$option] . ", not '$value'");
}

/** @param array<string, string> $options */
function check_combination(string $command, int $arguments, array $options): void
{
    if (isset($options['end']) && $arguments === 0) {
        throw new UsageError('--end needs a user');
    }
    if (isset($options['clear']) && ($arguments > 1 || isset($options['for']))) {
        throw new UsageError('--clear takes only a rule and --client');
    }
    $isChange = $arguments > 0 || isset($options['for']) || isset($options['client']);
    if ($command === 'limit' && !isset($options['clear']) && $isChange && $arguments < 2) {
        throw new UsageError('limit has too few arguments: it needs RULE CHANGE, or --clear');
    }
    if (isset($options['min'], $options['max']) && (int) $options['min'] > (int) $options['max']) {
        throw new UsageError('--min is greater than --max');
    }
}

/** The whole seconds of a time such as `90`, `5m`, `1.5 hours` or `1h30m`; null if it is none. */
function seconds(string $time): ?int
{
    if (preg_match('/^(0|[1-9]\d{0,17})$/D', $time)) {
        return (int) $time;
    }
    if (preg_match('/\d ?M(?![a-zA-Z])/', $time)) {
        throw new UsageError("M in '$time' can mean minutes or months, so write min or a number of days");
    }
    $lengths = ['s' => 1, 'm' => 60, 'h' => 3600, 'd' => 86_400, 'w' => 604_800, 'y' => 31_557_600];
    $unit = '(?:second|sec|minute|min|hour|hr|day|week|year)s?|[smhdwy]';
    [$sum, $understood] = [0.0, ''];
    foreach (all_matched("/\G(\d{1,9}(?:\.\d+)?) ?($unit) ?/", strtolower($time)) as $part) {
        $sum += floatval($part[1]) * $lengths[$part[2][0]];
        $understood .= $part[0];
    }
    $sum = round($sum, 6);
    return $time !== '' && $understood === strtolower($time) && $sum === floor($sum) ? (int) $sum : null;
}
