/**
 * Objects of the API as they come, checked: a value, or the reason why the object can't be used.
 * Unknown fields are ignored, since newer servers have more of them.
 */
import { z } from 'zod';
import { bitsOf, type Ip, toIp } from '../../core/ip.js';
import type { Ipv6Twins } from '../../core/ipv6-twins.js';
import { BRIDGE_ADDRESS_ANNOTATION } from '../../kubernetes/client/bridge-address.js';
import { runtimeUidOf, STATIC_POD_UID } from '../../kubernetes/client/object-parts.js';
import {
  interfacesIn,
  NETWORK_NAME,
  POD_NETWORK,
} from '../../kubernetes/client/second-network-annotation.js';
import type {
  ContainerPort,
  Namespace,
  Node,
  Peer,
  Pod,
  Policy,
  PolicyPort,
  PolicyRule,
} from './objects.js';
import {
  block,
  list,
  metadata,
  type Parsed,
  parsing,
  portNumber,
  Refusal,
  selector,
  selectorSchema,
  text,
} from './parse-parts.js';

const containers = list(
  z.object({
    ports: list(
      z.object({ name: text.nullish(), containerPort: z.number(), protocol: text.nullish() }),
    ),
    restartPolicy: text.nullish(),
  }),
);

const conditionSchema = z.object({
  type: text,
  status: text,
  message: z.string().nullish(),
});

const podSchema = z.object({
  metadata: metadata.extend({
    annotations: z.object({ [STATIC_POD_UID]: z.unknown().optional() }).nullish(),
  }),
  spec: z
    .object({
      nodeName: text.nullish(),
      hostNetwork: z.boolean().nullish(),
      containers,
      initContainers: containers,
    })
    .nullish(),
  status: z
    .object({
      phase: text.nullish(),
      podIP: text.nullish(),
      podIPs: list(z.object({ ip: text.nullish() })),
      // The others are as long as the rest of a pod, and nobody here needs them.
      conditions: list(conditionSchema).transform((all) =>
        all?.filter(({ type }) => type === POD_NETWORK),
      ),
    })
    .nullish(),
});

const nodeSchema = z.object({
  metadata: metadata.extend({
    annotations: z.object({ [BRIDGE_ADDRESS_ANNOTATION]: text.optional() }).nullish(),
  }),
  status: z.object({ addresses: list(z.object({ type: text, address: text })) }).nullish(),
});

const namespaceSchema = z.object({
  metadata: metadata.extend({ deletionTimestamp: text.nullish(), resourceVersion: text.nullish() }),
});

const portSchema = z.object({
  protocol: text.nullish(),
  port: z.union([z.number(), text]).nullish(),
  endPort: z.number().nullish(),
});

const peerSchema = z.object({
  podSelector: selectorSchema.nullish(),
  namespaceSelector: selectorSchema.nullish(),
  ipBlock: z.object({ cidr: text, except: list(text) }).nullish(),
});

const policySchema = z.object({
  metadata,
  spec: z.object({
    podSelector: selectorSchema.nullish(),
    policyTypes: list(text),
    ingress: list(z.object({ from: list(peerSchema), ports: list(portSchema) })),
    egress: list(z.object({ to: list(peerSchema), ports: list(portSchema) })),
  }),
});

/** @returns the pod without what `parsePod` ignores, or all of it if it is malformed. */
export const trimPod = (raw: unknown): unknown => podSchema.safeParse(raw).data ?? raw;

/** Likewise. */
export const trimNode = (raw: unknown): unknown => nodeSchema.safeParse(raw).data ?? raw;

/** @param twins give the IPv6 address of a bridge; a node tells its IPv4 address alone. */
export function parseNode(raw: unknown, twins: Ipv6Twins): Parsed<Node> {
  return parsing(raw, (warnings) => {
    const { metadata: meta, status } = nodeSchema.parse(raw);
    const told = (status?.addresses ?? []).filter(({ type }) => /^(In|Ex)ternalIP$/.test(type));
    const text = meta.annotations?.[BRIDGE_ADDRESS_ANNOTATION] ?? null;
    const bridge = text === null ? null : toIp(text);
    if (text !== null && bridge === null) {
      warnings.push(`its bridge address "${text.slice(0, 64)}" is none`);
    }
    const bridges = bridge === null ? [] : [{ address: bridge, prefixLength: bitsOf(bridge) }];
    return {
      name: meta.name,
      uid: meta.uid ?? '',
      addresses: told.flatMap(({ address }) => toIp(address) ?? []),
      bridges: twins.complete(bridges).map(({ address }) => address),
    };
  });
}

export const parsePod = (raw: unknown): Parsed<Pod> =>
  podWith(raw, ({ status }) => [status?.podIP, ...(status?.podIPs ?? []).map(({ ip }) => ip)]);

/** With the addresses that it has on the second network. */
export const parseSecondPod = (raw: unknown): Parsed<Pod> =>
  podWith(raw, ({ status }) => interfacesIn(status?.conditions ?? []).flatMap(({ ips }) => ips));

function podWith(
  raw: unknown,
  addressesIn: (pod: z.infer<typeof podSchema>) => readonly (string | null | undefined)[],
): Parsed<Pod> {
  return parsing(raw, (warnings) => {
    const pod = podSchema.parse(raw);
    const { metadata: meta, spec, status } = pod;
    const given = addressesIn(pod);
    const addresses = new Set<Ip>();
    for (const address of given) {
      if (address === null || address === undefined || address === '') continue;
      const ip = toIp(address);
      if (ip === null) warnings.push(`its address "${address.slice(0, 64)}" is none`);
      else addresses.add(ip);
    }
    // Init containers with their own restart policy run beside the others.
    const sidecars = (spec?.initContainers ?? []).filter((c) => c.restartPolicy === 'Always');
    const ports: ContainerPort[] = [];
    for (const container of [...(spec?.containers ?? []), ...sidecars]) {
      for (const { name, containerPort, protocol } of container.ports ?? []) {
        if (name === null || name === undefined || name === '') continue;
        const number = portNumber(containerPort);
        ports.push({ name, protocol: protocolOf(protocol), number });
      }
    }
    return {
      namespace: meta.namespace ?? 'default',
      name: meta.name,
      uid: meta.uid ?? '',
      runtimeUid: runtimeUidOf(meta.uid ?? '', meta.annotations?.[STATIC_POD_UID]),
      labels: new Map(Object.entries(meta.labels ?? {})),
      addresses: [...addresses],
      interfaces: [],
      hostNetwork: spec?.hostNetwork ?? false,
      finished: status?.phase === 'Succeeded' || status?.phase === 'Failed',
      node: spec?.nodeName ?? '',
      ports,
    };
  });
}

export function parseNamespace(raw: unknown): Parsed<Namespace> {
  return parsing(raw, () => {
    const { metadata: meta } = namespaceSchema.parse(raw);
    const all = new Map(Object.entries(meta.labels ?? {}));
    // Servers add it by themselves since 1.21; policies may rely on it.
    if (!all.has('kubernetes.io/metadata.name')) all.set('kubernetes.io/metadata.name', meta.name);
    const isEnding = (meta.deletionTimestamp ?? '') !== '';
    const version = versionOf(meta.resourceVersion);
    return { name: meta.name, uid: meta.uid ?? '', isEnding, version, labels: all };
  });
}

/**
 * All kinds of objects share one sequence of versions, if they are in one etcd.
 * @returns 0 for what is none.
 */
export const versionOf = (text: unknown): number =>
  typeof text === 'string' && /^\d+$/.test(text) ? Number(text) : 0;

export function parsePolicy(raw: unknown): Parsed<Policy> {
  return parsing(raw, (warnings) => {
    const { metadata: meta, spec } = policySchema.parse(raw);
    const ingress = (spec.ingress ?? []).flatMap(({ from, ports }, at) =>
      rule(from, ports, { name: `ingress rule ${at + 1}`, warnings }),
    );
    const egress = (spec.egress ?? []).flatMap(({ to, ports }, at) =>
      rule(to, ports, { name: `egress rule ${at + 1}`, warnings }),
    );
    const types = policyTypes(spec.policyTypes ?? [], warnings);
    if (types.size === 0) {
      types.add('Ingress');
      if ((spec.egress ?? []).length > 0) types.add('Egress');
    }
    return {
      namespace: meta.namespace ?? 'default',
      name: meta.name,
      uid: meta.uid ?? '',
      pods: selector(spec.podSelector ?? {}),
      ingress: types.has('Ingress') ? ingress : null,
      egress: types.has('Egress') ? egress : null,
    };
  });
}

/** Names the networks that a `MultiNetworkPolicy` is for. */
const POLICY_FOR = 'k8s.v1.cni.cncf.io/policy-for';
const multiPolicySchema = z.object({
  metadata: z.object({ annotations: z.object({ [POLICY_FOR]: text.optional() }).nullish() }),
});

/** @returns `NETWORK` or `NAMESPACE/NETWORK` each. */
const networksOf = (raw: unknown): readonly string[] =>
  (multiPolicySchema.safeParse(raw).data?.metadata.annotations?.[POLICY_FOR] ?? '')
    .split(',')
    .map((name) => name.trim())
    .filter((name) => name !== '');

/** False for a `MultiNetworkPolicy` that is for other networks only. */
export function isForSecondNetwork(raw: unknown): boolean {
  const networks = networksOf(raw);
  return networks.length === 0 || networks.some((name) => name.split('/').at(-1) === NETWORK_NAME);
}

/** Its kind has the rules of a `NetworkPolicy`. */
export function parseMultiPolicy(raw: unknown): Parsed<Policy> {
  const parsed = parsePolicy(raw);
  if (!parsed.ok || networksOf(raw).length > 0) return parsed;
  const reason = `it holds for no network: the annotation ${POLICY_FOR} is missing`;
  const name = `${parsed.value.namespace}/${parsed.value.name}`;
  return { ok: false, name, code: 'object-malformed', reason };
}

function policyTypes(given: readonly string[], warnings: string[]): Set<string> {
  const isKnown = (type: string): boolean => type === 'Ingress' || type === 'Egress';
  const known = given.filter(isKnown);
  const unknown = given.find((type) => !isKnown(type));
  if (unknown === undefined) return new Set(known);
  const reason = `the policy type "${unknown.slice(0, 32)}" is unknown`;
  if (known.length === 0) throw new Refusal('object-malformed', reason);
  warnings.push(`${reason}; the other one holds`);
  return new Set(known);
}

/**
 * Addresses and ranges of a rule, exceptions included, times its kinds of ports: each becomes an
 * element or a rule in the kernel, and all policies of a node wait while they are laid.
 */
const MAX_RULE_SIZE = 50_000;

interface RuleNotes {
  /** For people. */
  readonly name: string;
  readonly warnings: string[];
}

/** @returns nothing if no part of it is understood. */
function rule(
  rawPeers: z.infer<typeof peerSchema>[] | null | undefined,
  rawPorts: z.infer<typeof portSchema>[] | null | undefined,
  notes: RuleNotes,
): PolicyRule[] {
  const peers = understood(rawPeers ?? [], (raw) => peer(raw, notes.warnings), 'peer', notes);
  const ports = understood(rawPorts ?? [], port, 'port', notes);
  if (peers?.length === 0 || ports?.length === 0) return [];
  const parts = (peers ?? []).map((one) => (one.kind === 'block' ? 1 + one.except.length : 1));
  // All numbers of a protocol are one kind, and all names.
  const kinds = new Set(ports?.map(({ protocol, port }) => `${protocol} ${typeof port}`));
  const size = parts.reduce((sum, count) => sum + count, 0) * Math.max(kinds.size, 1);
  if (size <= MAX_RULE_SIZE) return [{ peers, ports }];
  const limit = `${MAX_RULE_SIZE} ranges times ports`;
  notes.warnings.push(`${notes.name} allows nothing: it is larger than ${limit}`);
  return [];
}

/**
 * What is not understood, e.g. of a later version of Kubernetes, allows nothing; all else holds.
 * Without the policy its pods would be open to everybody.
 * @returns null without any items, which means everything.
 */
function understood<Raw, T>(
  items: readonly Raw[],
  parse: (raw: Raw) => T,
  what: string,
  { name, warnings }: RuleNotes,
): T[] | null {
  if (items.length === 0) return null;
  return items.flatMap((raw, at) => {
    try {
      return [parse(raw)];
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      warnings.push(`${name}, ${what} ${at + 1} allows nothing: ${error.message}`);
      return [];
    }
  });
}

function peer(raw: z.infer<typeof peerSchema>, warnings: string[]): Peer {
  const { podSelector, namespaceSelector, ipBlock } = raw;
  if (ipBlock !== null && ipBlock !== undefined) {
    if (podSelector || namespaceSelector) {
      throw new Refusal('block-invalid', 'a peer has both an ipBlock and a selector');
    }
    const except = (ipBlock.except ?? []).map((cidr) => block(cidr, warnings));
    return { kind: 'block', cidr: block(ipBlock.cidr, warnings), except };
  }
  if (!podSelector && !namespaceSelector) {
    throw new Refusal('selector-invalid', 'a peer has neither a selector nor an ipBlock');
  }
  return {
    kind: 'pods',
    namespaces: namespaceSelector ? selector(namespaceSelector) : null,
    pods: selector(podSelector ?? {}),
  };
}

function port(raw: z.infer<typeof portSchema>): PolicyPort {
  const protocol = protocolOf(raw.protocol);
  const value = raw.port ?? null;
  if (typeof value === 'number') portNumber(value);
  if (value === '') throw new Refusal('port-invalid', 'a port has an empty name');
  const end = raw.endPort ?? null;
  if (end !== null && (typeof value !== 'number' || portNumber(end) < value)) {
    throw new Refusal('port-invalid', `endPort ${end} needs a number of a port below it`);
  }
  return { protocol, port: value, endPort: end };
}

function protocolOf(value: string | null | undefined): 'TCP' | 'UDP' | 'SCTP' {
  const name = value ?? 'TCP';
  if (name === 'TCP' || name === 'UDP' || name === 'SCTP') return name;
  throw new Refusal('port-invalid', `the protocol "${name.slice(0, 32)}" is unknown`);
}
