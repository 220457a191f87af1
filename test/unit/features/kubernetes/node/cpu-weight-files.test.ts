/** Tests locating a container's CPU weight files in the cgroup layouts that the kubelet uses. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { listCpuWeightFiles } from '../../../../../features/kubernetes/node/cpu-weight.ts';

test('finds the container and pod cpu.weight files with cgroup v2 and the systemd driver', () => {
  const pod = '/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-pod5.slice';
  assert.deepEqual(listCpuWeightFiles(`0::${pod}/cri-containerd-1.scope\n`), [
    { path: `/sys/fs/cgroup${pod}/cri-containerd-1.scope/cpu.weight`, value: 39 },
    { path: `/sys/fs/cgroup${pod}/cpu.weight`, value: 39 },
  ]);
});

test('finds the container and pod cpu.shares files in a hybrid cgroup v1/v2 hierarchy', () => {
  const pod = '/kubepods/burstable/pod5';
  const groups = `4:cpu,cpuacct:${pod}/1\n1:name=systemd:${pod}/1\n0::/system.slice/x\n`;
  assert.deepEqual(listCpuWeightFiles(groups), [
    { path: `/sys/fs/cgroup/cpu${pod}/1/cpu.shares`, value: 1024 },
    { path: `/sys/fs/cgroup/cpu${pod}/cpu.shares`, value: 1024 },
  ]);
});

test('the CPU weight is not changed for a process that runs outside Kubernetes', () => {
  assert.deepEqual(listCpuWeightFiles('0::/user.slice/session-1.scope\n'), []);
  assert.deepEqual(listCpuWeightFiles(''), []);
});
