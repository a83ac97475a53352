<?php
// Calls whose results must be the same with WordPress's own cache and with ours.

declare(strict_types=1);

/** @return list<string> the functions and methods, each with the names and defaults of its parameters */
function signatures(): array
{
    $functions = preg_grep('/^wp_cache_/', get_defined_functions()['user']);
    $methods = preg_grep('/^__/', get_class_methods('WP_Object_Cache'), PREG_GREP_INVERT);
    $parameter = static fn(ReflectionParameter $it): array => [$it->name, $it->isPassedByReference(), $it->isOptional() ? $it->getDefaultValue() : 'required'];
    return array_map(static fn(ReflectionFunctionAbstract $it): string => $it->name . json_encode(array_map($parameter, $it->getParameters())), [
        ...array_map(static fn(string $name) => new ReflectionFunction($name), $functions),
        ...array_map(static fn(string $name) => new ReflectionMethod('WP_Object_Cache', $name), $methods),
    ]);
}

/** What plugins do with the object itself. */
function properties(): array
{
    $cache = $GLOBALS['wp_object_cache'];
    $deprecated = [];
    add_action('deprecated_function_run', static function (string $name) use (&$deprecated): void {
        $deprecated[] = $name;
    });
    wp_cache_set('a', 1, 'posts');
    wp_cache_set('b', 2, 'users');
    wp_cache_switch_to_blog('7');
    wp_cache_set(3, 3, 'posts');
    wp_cache_get_multiple([3, 4], 'posts');
    $cache->group_ops = ['a plugin has added this'];
    $said = [array_intersect_key($cache->cache, ['posts' => 1, 'users' => 1]), $cache->blog_prefix, $cache->multisite, $cache->global_groups, $cache->group_ops];
    unset($cache->group_ops);
    $said[] = [isset($cache->group_ops), isset($cache->cache), isset($cache->blog_prefix)];
    wp_cache_reset();
    $said[] = [array_keys($cache->cache), $deprecated];
    $cache->cache = ['posts' => ['a' => str_repeat('x', 100)]];
    add_filter('pre_option_blog_charset', static fn(): string => 'UTF-8');
    ob_start();
    $cache->stats();
    $features = ['add_multiple', 'set_multiple', 'get_multiple', 'delete_multiple', 'flush_runtime', 'flush_group', 'other'];
    return [...$said, strip_tags(ob_get_clean()), array_map(wp_cache_supports(...), $features)];
}

/**
 * @param bool $forgets whether the request's own cache is cleared before each call, so that all values come from the store
 * @return list<string> random calls, each with its result, the hits and misses, and the number of complaints
 */
function random_calls(bool $forgets): array
{
    $random = new Random\Randomizer(new Random\Engine\Mt19937(1));
    $any = static fn(mixed ...$choices): mixed => $choices[$random->getInt(0, count($choices) - 1)];
    $key = static fn(): mixed => $any('a', 'a', 'a', 'b', 0, '0', str_repeat('k', 2000), $any('', ' ', null, 1.0, false));
    $value = static fn(): mixed => $any(0, 5, -5, '7', '07', ' 7', '1e2', 10.75, '0.5', PHP_INT_MAX, 'text', 'x#', '', null, false, true, [1], (object)['a' => 1]);
    $offset = static fn(): mixed => $any(1, 1, 0, -3, 20, '2', 1.9, null, PHP_INT_MAX, PHP_INT_MIN);
    $expire = static fn(): mixed => $any(0, 600, '600', -1, null, PHP_INT_MAX);
    $cache = $GLOBALS['wp_object_cache'];
    $said = [];
    for ($count = 0; $count < (getenv('EPHPM_KV_TEST_FULL') ? 5000 : 1000); $count++) {
        $forgets && wp_using_ext_object_cache() && wp_cache_flush_runtime();
        $group = $any('', 'default', null, 'users', 'options', 'site-options', 5, $forgets ? '' : 'counts');
        $name = $any('get', 'get', 'set', 'add', 'replace', 'delete', 'incr', 'decr', $any('get_multiple', 'set_multiple', 'add_multiple', 'delete_multiple', 'other'));
        $name = $name === 'other' ? $any('switch_to_blog', 'flush_group', 'flush') : $name;
        $found = 'untouched';
        $arguments = match ($name) {
            'get' => [$key(), $group, $any(false, true), &$found],
            'set', 'add', 'replace' => [$key(), $value(), $group, $expire()],
            'delete' => [$key(), $group],
            'incr', 'decr' => [$key(), $offset(), $group],
            'get_multiple', 'delete_multiple' => [['a', 0, 'a', ''], $group],
            'set_multiple', 'add_multiple' => [['a' => $value(), 0 => $value(), '' => 1], $group, $expire()],
            'switch_to_blog' => [$any(1, '2')],
            'flush_group' => [$group ?: 'default'],
            'flush' => [],
        };
        $call = $name . substr(json_encode($arguments), -80);
        $result = $any("wp_cache_$name", [$cache, $name])(...$arguments);
        $said[] = "$call " . serialize([$result, $found, $cache->cache_hits, $cache->cache_misses, did_action('doing_it_wrong_run')]);
        unset($found);
    }
    return $said;
}
