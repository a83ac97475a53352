#!/usr/bin/env bash
# Runs tests/phpt/ with the polyfill of php/ in the place of the module. Ends with "N passed, N failed".
set -euo pipefail
cd "$(dirname "$0")/.."
root=$PWD
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
ln -s "$root/php" "$work/php"
mkdir "$work/tests"
cp -r tests/phpt "$work/tests"
cd "$work/tests/phpt"

# What it cannot be asked for:
rm {cluster,disabled_cluster,log,network}*.phpt # other hosts, and the node that speaks to them
rm {exec,fork,runtime,signals}*.phpt            # processes that count together
rm {ini,namespace,secret}*.phpt                 # entries of php.ini (it reads enabled, memory and value_max)
rm {examples,module_info,phpinfo}*.phpt         # phpinfo, and PHP processes that load the module
rm session*.phpt                                # sessions of PHP's own
rm bailout.phpt                                 # memory that runs out in a copy: values are not copied here
rm {null_arguments,warning_handler}.phpt        # PHP: code in PHP can take no null for a string, and raise no E_WARNING

# One that is always there, for the section EXTENSIONS.
sed -i 's/^ephpm_kv$/standard/' ./*.phpt
"$root/scripts/phpt.sh" -d extension_dir="$work" -d auto_prepend_file="$root/php/tests/polyfill.php" "$work/tests/phpt"
