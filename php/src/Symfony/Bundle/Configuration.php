<?php

declare(strict_types=1);

namespace Ephpm\Kv\Symfony\Bundle;

use Symfony\Component\Config\Definition\Builder\ArrayNodeDefinition;
use Symfony\Component\Config\Definition\Builder\TreeBuilder;
use Symfony\Component\Config\Definition\ConfigurationInterface;

/**
 * The options under `ephpm_kv`.
 *
 * @internal
 */
final class Configuration implements ConfigurationInterface
{
    public function getConfigTreeBuilder(): TreeBuilder
    {
        $tree = new TreeBuilder('ephpm_kv');
        $root = $tree->getRootNode();
        assert($root instanceof ArrayNodeDefinition);
        $options = $root->children();
        $options->scalarNode('prefix')
            ->info('Keeps the locks, semaphores and limits of applications apart.')
            ->defaultValue('symfony:');
        $options->booleanNode('ends_with_process')
            ->info('Whether a lock or a semaphore also ends when its process dies.')
            ->defaultFalse();
        // An enum node takes no environment variable.
        $options->scalarNode('session')
            ->info('The stores of sessions: ' . implode(', ', Sessions::STORES) . '.')
            ->defaultNull();
        return $tree;
    }
}
