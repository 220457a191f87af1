/**
 * Tests how the policy controller reads pods and policies from the API server and discards unneeded
 * fields.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Reflector } from '../../../../../features/kubernetes/client/reflector.ts';
import {
  buildPodConnectedCondition,
  buildPodNotConnectedCondition,
} from '../../../../../features/kubernetes/client/second-network-annotation.ts';
import {
  ClusterObjectLoader,
  PRIMARY_NETWORK_RESOURCES,
  SECONDARY_NETWORK_RESOURCES,
} from '../../../../../features/kubernetes/network-policy/cluster-object-loader.ts';
import { ClusterState } from '../../../../../features/kubernetes/network-policy/compiler/cluster-state.ts';
import { parsePod } from '../../../../../features/kubernetes/network-policy/compiler/parse-objects.ts';
import { describePolicyWarnings } from '../../../../../features/kubernetes/network-policy/policy-warning-reporter.ts';
import { Ipv4ToIpv6Mapping } from '../../../../../lib/core/ipv6-mapping.ts';
import { testContext } from '../../../../support/context.ts';
import { isChangedBy } from '../../../../support/policies/changes.ts';

const context = testContext({ hostDeps: { ipv6Mapping: new Ipv4ToIpv6Mapping(null) } });

test('pod fields that network policies do not need are discarded when pods are listed', () => {
  const cluster = new ClusterState();
  const intake = new ClusterObjectLoader(context, PRIMARY_NETWORK_RESOURCES, cluster);
  const sink = intake.sink('pods');
  const kept: unknown[] = [];
  const replaceAll = (pods: readonly unknown[]): void => {
    kept.push(...pods);
    sink.replaceAll(pods);
  };
  const reflector = new Reflector({ ...sink, replaceAll }, () => 0, 0);
  const annotations = { 'last-applied': 'long '.repeat(999) };
  const metadata = { name: 'a', namespace: 'x', uid: '1', labels: { app: 'a' }, annotations };
  const ports = [{ name: 'web', containerPort: 80 }];
  const pod = {
    metadata: { ...metadata, managedFields: [{ manager: 'long '.repeat(999) }] },
    spec: { nodeName: 'n1', containers: [{ name: 'c', ports, env: ['long '.repeat(999)] }] },
    status: { phase: 'Running', podIP: '10.0.0.1', containerStatuses: ['long '.repeat(999)] },
  };
  reflector.pollAction(0);
  reflector.handlePage(
    { items: [pod, { metadata: 7 }], resourceVersion: '5', continueToken: '' },
    0,
  );
  assert.ok(JSON.stringify(kept).length < 500);
  const parsed = parsePod(pod);
  assert.deepEqual(cluster.pods.get('x/a'), parsed.ok ? parsed.value : null);
  assert.equal(intake.problems().length, 1, 'the malformed object is still reported');
});

test("network policies with the policy-for annotation are enforced on the pods' secondary network addresses", () => {
  const cluster = new ClusterState();
  const intake = new ClusterObjectLoader(context, SECONDARY_NETWORK_RESOURCES, cluster);
  const interfaces = [{ interface: 'net1', mac: '02:00:00:00:00:07', ips: ['198.18.0.7'] }];
  const connected = buildPodConnectedCondition(interfaces);
  const pod = (name: string, conditions: object[], annotation = ''): object => ({
    metadata: {
      name,
      namespace: 'x',
      uid: name,
      annotations: { 'weave.works/network': annotation },
    },
    spec: { nodeName: 'n1' },
    status: { phase: 'Running', podIP: '10.0.0.1', conditions },
  });
  const ready = { type: 'Ready', status: 'True' };
  intake
    .sink('pods')
    .replaceAll([
      pod('with', [ready, connected]),
      pod('without', [ready]),
      pod('attacker', [ready], '198.18.0.7'),
      pod('refused', [buildPodNotConnectedCondition('198.18.0.7')]),
    ]);
  const addresses = [...cluster.pods.values()].map((pod) => [pod.name, pod.addresses.join()]);
  assert.deepEqual(Object.fromEntries(addresses), {
    with: '198.18.0.7',
    without: '',
    attacker: '',
    refused: '',
  });
  const policy = (name: string, networks?: string): object => ({
    metadata: {
      name,
      namespace: 'x',
      uid: name,
      ...(networks && { annotations: { 'k8s.v1.cni.cncf.io/policy-for': networks } }),
    },
    spec: {},
  });
  const policies = intake.sink('policies');
  policies.replaceAll([
    policy('ours', 'macvlan, weave'),
    policy('elsewhere', 'net/weave'),
    policy('theirs', 'weave-2'),
    policy('nobodys'),
  ]);
  assert.deepEqual([...cluster.policies.keys()], ['x/ours', 'x/elsewhere']);
  assert.deepEqual(
    intake.problems().map(({ name, reason }) => [name, reason]),
    [
      [
        'x/nobodys',
        'the policy does not apply to any network because the annotation k8s.v1.cni.cncf.io/policy-for is missing',
      ],
    ],
  );
  policies.set(policy('ours', 'macvlan'));
  assert.deepEqual([...cluster.policies.keys()], ['x/elsewhere']);
});

test('deleting an object triggers a recompilation only if the object was known', () => {
  const cluster = new ClusterState();
  const policies = new ClusterObjectLoader(context, PRIMARY_NETWORK_RESOURCES, cluster).sink(
    'policies',
  );
  const policy = { metadata: { name: 'a', namespace: 'x', uid: '1' }, spec: {} };
  policies.set(policy);
  const remove = (): boolean => isChangedBy(cluster, () => policies.remove(policy));
  assert.deepEqual([remove(), remove()], [true, false]);
});

test('invalid policies are reported alike in any order, even among many invalid pods', () => {
  const report = (names: readonly string[], podCount: number) => {
    const loader = new ClusterObjectLoader(context, PRIMARY_NETWORK_RESOURCES, new ClusterState());
    const invalid = (name: string) => ({ metadata: { name, namespace: 'x', uid: name }, spec: 7 });
    for (let pod = 0; pod < podCount; pod++) loader.sink('pods').set(invalid(`${pod}`));
    for (const name of names) loader.sink('policies').set(invalid(name));
    const listed = loader.problems().filter(({ kind }) => kind === 'policies');
    return { listed, problems: describePolicyWarnings(loader.policyWarnings()) };
  };
  const names = [...'abcdefg'];
  const expected = report(names, 0);
  assert.equal(expected.problems.length, 6);
  assert.deepEqual(report(names.toReversed(), 0), expected);
  assert.deepEqual(report(names, 1000), expected);
});

test('a relist counts only new problems, and follows deleted and recreated objects', () => {
  const cluster = new ClusterState();
  const loader = new ClusterObjectLoader(context, PRIMARY_NETWORK_RESOURCES, cluster);
  const policies = loader.sink('policies');
  const invalid = (name: string, uid: string) => ({ metadata: { name, uid }, spec: 7 });
  policies.replaceAll([invalid('a', '1'), invalid('b', '2')]);
  policies.replaceAll([invalid('a', '1'), invalid('b', '2')]);
  assert.equal(loader.problemsSinceStart, 2);
  policies.replaceAll([invalid('a', '3'), invalid('c', '4')]);
  assert.equal(loader.problemsSinceStart, 3);
  const uids = loader.policyWarnings().map(({ object }) => object?.uid);
  assert.deepEqual(uids, ['3', '4']);
});
