<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

const STYLE = <<<'CSS'
    :root {
        color-scheme: light dark;
        --line: #8884; --graph: #0969da; --muted: #656d76; --good: #1a7f37; --fair: #9a6700; --bad: #cf222e
    }
    @media (prefers-color-scheme: dark) {
        :root { --graph: #58a6ff; --muted: #9198a1; --good: #3fb950; --fair: #d29922; --bad: #f85149 }
    }
    body { font: 15px/1.5 system-ui, sans-serif; max-width: 62rem; margin: 0 auto; padding: 1rem }
    h1 { font-size: 1.4rem } h2 { font-size: 1.1rem; margin: 1.6rem 0 .4rem }
    table { border-collapse: collapse; width: 100% }
    th, td { text-align: left; padding: .25rem .8rem .25rem 0; border-bottom: 1px solid var(--line) }
    td { overflow-wrap: anywhere }
    th { font-weight: 600 }
    tbody th, table:not(:has(thead)) th { width: min(17rem, 55%); overflow-wrap: anywhere; font-weight: 400 }
    td.number, th.number { text-align: right; font-variant-numeric: tabular-nums }
    meter { width: 100%; height: 1.2rem }
    .card {
        --level: var(--muted);
        border-left: .35rem solid var(--level); background: #8881; margin: .6rem 0; padding: .5rem .8rem
    }
    .card h2, .card p { margin: .15rem 0; overflow-wrap: anywhere }
    .card h2 { line-height: 1.3 }
    .card h2 span { color: var(--level) }
    .well { --level: var(--good) } .warning { --level: var(--fair) } .trouble { --level: var(--bad) }
    .good { color: var(--good) } .fair { color: var(--fair) } .bad { color: var(--bad) }
    footer { margin-top: 2rem }
    footer, small { color: var(--muted) }
    h1, h3, p { overflow-wrap: anywhere }
    h3 { font-size: 1rem; margin: 1rem 0 .2rem }
    h3 + p { margin: 0 0 .3rem }
    small { font-weight: 400 }
    code { font-size: .9em; white-space: pre-wrap; unicode-bidi: isolate }
    form { display: flex; gap: .5rem; margin: .3rem 0 }
    input, button { font: inherit; padding: .4rem .7rem }
    input { flex: 1; min-width: 0 }
    .graphs { display: grid; grid-template-columns: repeat(auto-fit, minmax(9.5rem, 1fr)); gap: .4rem 1rem }
    figure { margin: 0; font-size: .9em }
    svg { display: block; width: 100%; height: 2.6rem; background: #8881 }
    path { fill: none; stroke: currentColor; stroke-width: 1.5; vector-effect: non-scaling-stroke }
    .line { color: var(--graph) }
    @media (min-width: 44rem) { .listing th, .listing td + td { white-space: nowrap } }
    @media (max-width: 44rem) {
        .listing thead { display: none }
        .listing tr { display: flex; flex-wrap: wrap; padding: .3rem 0; border-bottom: 1px solid var(--line) }
        .listing td { border: 0; padding-block: 0 }
        .listing td:first-child { width: 100% }
        .listing td + td::before { content: attr(data-label) " "; color: var(--muted) }
    }
    CSS;
