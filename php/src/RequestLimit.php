<?php

declare(strict_types=1);

namespace Ephpm\Kv;

/**
 * Applies the limit of php.ini to the request object of a framework.
 *
 * @internal
 */
final class RequestLimit
{
    /**
     * Counts the request, unless the extension has done so at its start.
     *
     * @param array<mixed> $server the server's parameters; Swoole has their names in lower case
     * @param array<list<?string>> $headers by name
     * @return array{status: ?int, headers: array<string, string>, body: string, ticket?: int} as `ephpm_ratelimit_request()`
     */
    public static function apply(array $server, array $headers): array
    {
        if (!function_exists('ephpm_ratelimit_request')) {
            Extension::log('requests are not limited: the middleware needs the extension 0.3.0 or later');
            return ['status' => null, 'headers' => [], 'body' => ''];
        }
        return ephpm_ratelimit_request(self::variables($server, $headers));
    }

    /**
     * Ends a request that {@see apply()} has allowed.
     *
     * @param array{ticket?: int} $answer
     * @param ?int $status null after an exception. The request stays counted then, because any status may follow
     * @param string $challenge the response's header WWW-Authenticate
     */
    public static function finish(array $answer, ?int $status, string $challenge = ''): void
    {
        if (isset($answer['ticket'])) {
            // Release 0.3.0 takes no challenge.
            $more = function_exists('ephpm_kv_check') ? [$challenge] : [];
            ephpm_ratelimit_finish($answer['ticket'], $status ?? 0, ...$more);
        }
    }

    /**
     * What `$_SERVER` would be under php-fpm.
     *
     * @param array<mixed> $server
     * @param array<list<?string>> $headers
     * @return array<mixed>
     */
    private static function variables(array $server, array $headers): array
    {
        $isNoHeader = static fn(int|string $name): bool => !str_starts_with("$name", 'HTTP_');
        $variables = array_filter(array_change_key_case($server, CASE_UPPER), $isNoHeader, ARRAY_FILTER_USE_KEY);
        foreach ($headers as $name => $values) {
            // Web servers drop a name with an underscore: a client's X_Forwarded_For would replace the proxy's X-Forwarded-For.
            if (!str_contains("$name", '_')) {
                $variables['HTTP_' . strtoupper(strtr("$name", '-', '_'))] = implode(', ', $values);
            }
        }
        $variables['CONTENT_LENGTH'] ??= $variables['HTTP_CONTENT_LENGTH'] ?? null;
        $basic = preg_match('/^Basic (.*)/i', $variables['HTTP_AUTHORIZATION'] ?? '', $match) ? base64_decode($match[1]) : '';
        if (str_contains($basic, ':')) {
            [$variables['PHP_AUTH_USER'], $variables['PHP_AUTH_PW']] = explode(':', $basic, 2);
        }
        return $variables;
    }
}
