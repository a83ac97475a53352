<?php

// Prints a shell script with what a kubelet would do for a pod of kubernetes.yaml. `podman kube play` knows no Service,
// no `status.podIP` and no `fsGroup`.
// Usage: kubelet.php FILE DIRECTORY NAME ADDRESS MACHINE

declare(strict_types=1);

use Symfony\Component\Yaml\Yaml;

require '/usr/share/php/Symfony/Component/Yaml/autoload.php';

[, $file, $directory, $name, $address, $machine] = $argv;
$objects = [];
foreach (array_map(Yaml::parse(...), explode("\n---\n", file_get_contents($file))) as $object) {
    $objects[$object['kind']][$object['metadata']['name']] = $object;
}
$deployment = reset($objects['Deployment'])['spec'];
$pod = $deployment['template']['spec'];
[$container] = $pod['containers'];
$security = ($container['securityContext'] ?? []) + $pod['securityContext'];

$restricted = [
    'runAsNonRoot' => true,
    'allowPrivilegeEscalation' => false,
    'capabilities' => ['drop' => ['ALL']],
    'seccompProfile' => ['type' => 'RuntimeDefault'],
];
foreach ($restricted as $field => $value) {
    if (($security[$field] ?? null) !== $value) {
        throw new RuntimeException("the restricted policy needs $field: " . json_encode($value));
    }
}
// Podman applies its default seccomp profile by itself.
$options = [
    '--cap-drop=ALL',
    '--security-opt=no-new-privileges',
    "--user={$security['runAsUser']}:{$security['runAsGroup']}",
    "--group-add={$security['fsGroup']}",
    "--name=$name",
    "--hostname=$name",
    "--ip=$address",
    '--memory=' . rtrim($container['resources']['limits']['memory'], 'i'),
    "--stop-timeout={$pod['terminationGracePeriodSeconds']}",
    '--health-cmd=' . json_encode($container['readinessProbe']['exec']['command']),
    "--health-timeout={$container['readinessProbe']['timeoutSeconds']}s",
];
foreach ($objects['Service'] as $service => ['spec' => $spec]) {
    if (($spec['clusterIP'] ?? '') === 'None' && $spec['publishNotReadyAddresses']) {
        $options[] = "--network-alias=$service";
    }
}
foreach ($container['env'] as ['name' => $variable, 'valueFrom' => ['fieldRef' => ['fieldPath' => $field]]]) {
    $options[] = "--env=$variable=" . ['status.podIP' => $address, 'spec.nodeName' => $machine][$field];
}
foreach ($pod['volumes'] as $volume) {
    mkdir($path = "$directory/{$volume['name']}", recursive: true);
    [$files, $mode] = match (true) {
        isset($volume['configMap']) => [$objects['ConfigMap'][$volume['configMap']['name']]['data'], 0644],
        isset($volume['secret']) => [
            $objects['Secret'][$volume['secret']['secretName']]['stringData'],
            $volume['secret']['defaultMode'],
        ],
        isset($volume['emptyDir']) => [[], chmod($path, 0777)],
    };
    foreach ($files as $key => $content) {
        file_put_contents("$path/$key", $content);
        chmod("$path/$key", $mode);
        chgrp("$path/$key", $security['fsGroup']);
    }
}
foreach ($container['volumeMounts'] as $mount) {
    $access = $mount['readOnly'] ?? false ? 'ro' : 'rw';
    $options[] = "--volume=$directory/{$mount['name']}/" . ($mount['subPath'] ?? '') . ":{$mount['mountPath']}:$access";
}

$words = fn(array $words): string => implode(' ', array_map(escapeshellarg(...), $words));
echo "run=({$words([...$options, $container['image']])})\n";
echo "pre_stop=({$words($container['lifecycle']['preStop']['exec']['command'])})\n";
echo "min_ready={$deployment['minReadySeconds']}\n";
