/** Fuzzes the parsing, compilation and rendering of Kubernetes objects, and the nflog parser. */

import { ClusterState } from '../../features/kubernetes/network-policy/compiler/cluster-state.ts';
import { compileNodeRuleset } from '../../features/kubernetes/network-policy/compiler/compiler.ts';
import { parseClusterPolicy } from '../../features/kubernetes/network-policy/compiler/parse-cluster-policy.ts';
import {
  parseNamespace,
  parsePod,
  parsePolicy,
} from '../../features/kubernetes/network-policy/compiler/parse-objects.ts';
import { buildStartupRuleset } from '../../features/kubernetes/network-policy/compiler/ruleset.ts';
import {
  decodePodPortsRecord,
  encodePodPortsRecord,
} from '../../features/kubernetes/network-policy/pod-address-exchange.ts';
import { parseFlow } from '../../host/filter/parse-flow.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import { parseIp } from '../../lib/core/ip.ts';
import { NetlinkWriter } from '../../lib/sys/netlink/netlink-message.ts';
import { parseLoggedPackets } from '../../lib/sys/netlink/nflog-reader.ts';
import { renderRuleset, renderRulesetChange } from '../support/policies/render.ts';
import type { FuzzTarget } from './target.ts';

const START = buildStartupRuleset({ bridge: 'weave', allowMulticast: true });
/**
 * The characters allowed in an nft script. Anything else suggests injection through a name or
 * label.
 */
const SCRIPT = /^[a-zA-Z0-9 .:/_\-{}@!=,;"\n]*$/;

const pod = {
  metadata: { name: 'a', namespace: 'x', uid: '1', labels: { pod: 'a' } },
  spec: {
    nodeName: 'n1',
    containers: [{ ports: [{ name: 'web', containerPort: 80, protocol: 'TCP' }] }],
  },
  status: {
    phase: 'Running',
    podIP: '10.32.1.1',
    podIPs: [{ ip: '10.32.1.1' }, { ip: 'fd00::1' }],
  },
};
const policy = {
  metadata: { name: 'p', namespace: 'x', uid: '2' },
  spec: {
    podSelector: { matchExpressions: [{ key: 'pod', operator: 'In', values: ['a', 'b'] }] },
    policyTypes: ['Ingress', 'Egress'],
    ingress: [{ from: [{ podSelector: {} }], ports: [{ port: 'web' }, { port: 80, endPort: 90 }] }],
    egress: [{ to: [{ ipBlock: { cidr: '10.0.0.0/8', except: ['10.1.0.0/16', 'fd00::/8'] } }] }],
  },
};
const clusterPolicy = {
  metadata: { name: 'c', uid: '3' },
  spec: {
    tier: 'Admin',
    priority: 10,
    subject: { namespaces: { matchLabels: { team: 'x' } } },
    ingress: [
      {
        name: 'web',
        action: 'Pass',
        from: [{ pods: { podSelector: {} } }],
        protocols: [{ destinationNamedPort: 'web' }],
      },
    ],
    egress: [
      {
        action: 'Deny',
        to: [{ nodes: {} }, { networks: ['10.0.0.0/8', 'fd00::/8'] }],
        protocols: [{ tcp: { destinationPort: { range: { start: 80, end: 90 } } } }],
      },
    ],
  },
};
const namespace = { metadata: { name: 'x', labels: { team: 'x' } } };

function runObjects(raw: unknown): void {
  const cluster = new ClusterState();
  for (const known of [pod, raw]) {
    const parsed = parsePod(known);
    if (parsed.ok) cluster.set('pods', parsed.value);
  }
  for (const known of [policy, raw]) {
    const parsed = parsePolicy(known);
    if (parsed.ok) cluster.set('policies', parsed.value);
  }
  for (const known of [clusterPolicy, raw]) {
    const parsed = parseClusterPolicy(known);
    if (parsed.ok) cluster.set('clusternetworkpolicies', parsed.value);
  }
  for (const known of [namespace, raw]) {
    const parsed = parseNamespace(known);
    if (parsed.ok) cluster.set('namespaces', parsed.value);
  }
  const ruleset = compileNodeRuleset(cluster, 'n1', { allowMulticast: true });
  for (const script of [renderRuleset(ruleset), renderRulesetChange(START, ruleset)]) {
    if (!SCRIPT.test(script)) throw new Error('the nft script contains unexpected characters');
  }
}

const bytes = (hex: string): Uint8Array => Buffer.from(hex.replaceAll(/\s/g, ''), 'hex');
/** An IPv6 UDP packet with a fragment header. */
const IPV6_PACKET = bytes(`60000000 0010 2c 40 fd000000000000000000000000000001
  fd000000000000000000000000000002 11 00 0000 00000000 0400003500080000`);

/** The same packet wrapped in an nflog netlink message. */
const LOGGED = new NetlinkWriter(4 << 8, 0)
  .u8(2, 0, 0, 86)
  .attributeText(10, 'ingress')
  .attribute(9, IPV6_PACKET)
  .finish(0);

export const targets: readonly FuzzTarget[] = [
  {
    name: 'npc-objects',
    seeds: [pod, policy, clusterPolicy, namespace].map((seed) => Buffer.from(JSON.stringify(seed))),
    run(input) {
      let raw: unknown;
      try {
        raw = JSON.parse(Buffer.from(input).toString('utf8'));
      } catch {
        // The API client rejects invalid JSON before it reaches these parsers.
        return;
      }
      runObjects(raw);
    },
  },
  {
    name: 'npc-pod-ports',
    seeds: [
      encodePodPortsRecord({
        uid: 1n,
        nodeName: 'n2',
        ports: [{ pod: 'shop/web', addresses: ['10.32.0.1', 'fd00::1'].map(parseIp) }],
      }),
    ],
    run(input) {
      try {
        const { nodeName, ports } = decodePodPortsRecord(input);
        new ClusterState().setRemotePorts(nodeName, ports);
      } catch (error) {
        if (!(error instanceof DecodeError)) throw error;
      }
    },
  },
  {
    name: 'npc-netlink',
    seeds: [LOGGED, IPV6_PACKET],
    run(input) {
      parseFlow(input);
      try {
        for (const { payload } of parseLoggedPackets(Buffer.from(input))) parseFlow(payload);
      } catch (error) {
        if (!(error instanceof DecodeError)) throw error;
      }
    },
  },
];
