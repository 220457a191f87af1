/**
 * Parses and validates objects from the API server. Each parser returns either a value or the
 * reason why the object is unusable. Newer servers add fields, so unknown fields in pods, nodes and
 * namespaces are ignored. An unknown field in a policy produces a warning, and the rule, peer or
 * port that contains it allows nothing.
 */
import * as z from 'zod';
import { type Ip, parseIpOrNull } from '../../../../lib/core/ip.ts';
import type { Ipv4ToIpv6Mapping } from '../../../../lib/core/ipv6-mapping.ts';
import { toSafeWord } from '../../../../lib/core/untrusted-text.ts';
import {
  BRIDGE_ADDRESS_ANNOTATION,
  getPodRuntimeUid,
  isConditionTrue,
  STATIC_POD_UID_ANNOTATION,
} from '../../client/object-fields.ts';
import {
  NETWORK_NAME,
  POD_NETWORK_ANNOTATION,
  parsePodInterfaces,
} from '../../client/second-network-annotation.ts';
import type {
  ContainerPort,
  Namespace,
  Node,
  Pod,
  Policy,
  PolicyPeer,
  PolicyPort,
  PolicyRule,
} from './cluster-objects.ts';
import {
  boundedListSchema,
  describeParseError,
  metadataSchema,
  ObjectParseError,
  type ObjectParseResult,
  parseIpBlockCidr,
  parseLabelSelector,
  selectorSchema,
  shortStringSchema,
  strictSelectorSchema,
  tryParseObject,
  validatePortNumber,
  warnAboutUnknownFields,
} from './parse-schemas.ts';

const containers = boundedListSchema(
  z.object({
    ports: boundedListSchema(
      z.object({
        name: shortStringSchema.nullish(),
        containerPort: z.number(),
        protocol: shortStringSchema.nullish(),
      }),
    ),
    restartPolicy: shortStringSchema.nullish(),
  }),
);

const conditionSchema = z.object({
  type: shortStringSchema,
  status: shortStringSchema,
  message: z.string().nullish(),
});

const podSchema = z.object({
  metadata: metadataSchema.extend({
    deletionTimestamp: shortStringSchema.nullish(),
    annotations: z.object({ [STATIC_POD_UID_ANNOTATION]: z.unknown().optional() }).nullish(),
  }),
  spec: z
    .object({
      nodeName: shortStringSchema.nullish(),
      hostNetwork: z.boolean().nullish(),
      containers,
      initContainers: containers,
    })
    .nullish(),
  status: z
    .object({
      phase: shortStringSchema.nullish(),
      podIP: shortStringSchema.nullish(),
      podIPs: boundedListSchema(z.object({ ip: shortStringSchema.nullish() })),
      // Keep only `Ready` and the `weave.works/network` condition, which lists the pod's addresses
      // when Weave Net is a secondary network. The other conditions are unused and would double the
      // memory needed for each pod.
      conditions: boundedListSchema(conditionSchema).transform((all) =>
        all?.filter(({ type }) => type === POD_NETWORK_ANNOTATION || type === 'Ready'),
      ),
    })
    .nullish(),
});

const nodeSchema = z.object({
  metadata: metadataSchema.extend({
    annotations: z.object({ [BRIDGE_ADDRESS_ANNOTATION]: z.string().optional() }).nullish(),
  }),
  status: z
    .object({
      addresses: boundedListSchema(
        z.object({ type: shortStringSchema, address: shortStringSchema }),
      ),
    })
    .nullish(),
});

const namespaceSchema = z.object({
  metadata: metadataSchema.extend({
    deletionTimestamp: shortStringSchema.nullish(),
    resourceVersion: shortStringSchema.nullish(),
  }),
});

const portSchema = z.strictObject({
  protocol: shortStringSchema.nullish(),
  port: z.union([z.number(), shortStringSchema]).nullish(),
  endPort: z.number().nullish(),
});

const peerSchema = z.strictObject({
  podSelector: strictSelectorSchema.nullish(),
  namespaceSelector: strictSelectorSchema.nullish(),
  ipBlock: z
    .strictObject({ cidr: shortStringSchema, except: boundedListSchema(shortStringSchema) })
    .nullish(),
});

/** Peers and ports are validated one by one, so that an invalid item does not affect the others. */
const itemsSchema = boundedListSchema(z.unknown());

const policySchema = z.object({
  metadata: metadataSchema,
  spec: z.looseObject({
    podSelector: selectorSchema.nullish(),
    policyTypes: boundedListSchema(shortStringSchema),
    ingress: boundedListSchema(z.looseObject({ from: itemsSchema, ports: itemsSchema })),
    egress: boundedListSchema(z.looseObject({ to: itemsSchema, ports: itemsSchema })),
  }),
});

/** Strips the fields that `parsePod` does not use. A malformed pod is returned unchanged. */
export const stripUnusedPodFields = (raw: unknown): unknown => podSchema.safeParse(raw).data ?? raw;

/** Strips the fields that `parseNode` does not use. A malformed node is returned unchanged. */
export const stripUnusedNodeFields = (raw: unknown): unknown =>
  nodeSchema.safeParse(raw).data ?? raw;

/**
 * Parses a Kubernetes Node object. A node's annotation contains only the IPv4 address of its
 * bridge, so the bridge's IPv6 address is computed with `derivedIpv6`.
 */
export function parseNode(raw: unknown, derivedIpv6: Ipv4ToIpv6Mapping): ObjectParseResult<Node> {
  return tryParseObject((warnings) => {
    const { metadata: meta, status } = nodeSchema.parse(raw);
    const reported = (status?.addresses ?? []).filter(({ type }) => /^(In|Ex)ternalIP$/.test(type));
    const text = meta.annotations?.[BRIDGE_ADDRESS_ANNOTATION] ?? null;
    const bridge = text === null ? null : parseIpOrNull(text);
    if (text !== null && bridge === null) {
      warnings.push(`invalid bridge address "${toSafeWord(text, 64)}"`);
    }
    return {
      name: meta.name,
      uid: meta.uid ?? '',
      labels: new Map(Object.entries(meta.labels ?? {})),
      addresses: reported.flatMap(({ address }) => parseIpOrNull(address) ?? []),
      bridgeAddresses: derivedIpv6.withDerivedAddress(bridge),
    };
  });
}

export const parsePod = (raw: unknown): ObjectParseResult<Pod> =>
  parsePodWith(raw, ({ status }) => [status?.podIP, ...(status?.podIPs ?? []).map(({ ip }) => ip)]);

/**
 * Parses a Pod for use when Weave Net is a secondary pod network. The pod's addresses are read from
 * its `weave.works/network` status condition instead of from `status.podIPs`.
 */
export const parseSecondNetworkPod = (raw: unknown): ObjectParseResult<Pod> =>
  parsePodWith(raw, ({ status }) =>
    parsePodInterfaces(status?.conditions ?? []).flatMap(({ ips }) => ips),
  );

function parsePodWith(
  raw: unknown,
  addressesIn: (pod: z.infer<typeof podSchema>) => readonly (string | null | undefined)[],
): ObjectParseResult<Pod> {
  return tryParseObject((warnings) => {
    const pod = podSchema.parse(raw);
    const { metadata: meta, spec, status } = pod;
    const given = addressesIn(pod);
    const addresses = new Set<Ip>();
    for (const address of given) {
      if (!address) continue;
      const ip = parseIpOrNull(address);
      if (ip === null) warnings.push(`invalid pod address "${toSafeWord(address, 64)}"`);
      else addresses.add(ip);
    }
    // Init containers with `restartPolicy: Always` are sidecars, so their ports count too.
    const sidecars = (spec?.initContainers ?? []).filter((c) => c.restartPolicy === 'Always');
    const ports: ContainerPort[] = [];
    for (const container of [...(spec?.containers ?? []), ...sidecars]) {
      for (const { name, containerPort, protocol } of container.ports ?? []) {
        if (!name) continue;
        const number = validatePortNumber(containerPort);
        ports.push({ name, protocol: protocolOf(protocol), number });
      }
    }
    const namespace = meta.namespace ?? 'default';
    const { name } = meta;
    const uid = meta.uid ?? '';
    return {
      namespace,
      name,
      uid,
      runtimeUid: getPodRuntimeUid(
        { uid, namespace, name },
        meta.annotations?.[STATIC_POD_UID_ANNOTATION],
      ),
      labels: new Map(Object.entries(meta.labels ?? {})),
      addresses: [...addresses],
      interfaces: [],
      hostNetwork: spec?.hostNetwork ?? false,
      isFinished: status?.phase === 'Succeeded' || status?.phase === 'Failed',
      isReady: !meta.deletionTimestamp && isConditionTrue(status?.conditions, 'Ready'),
      nodeName: spec?.nodeName ?? '',
      ports,
    };
  });
}

export function parseNamespace(raw: unknown): ObjectParseResult<Namespace> {
  return tryParseObject(() => {
    const { metadata: meta } = namespaceSchema.parse(raw);
    const all = new Map(Object.entries(meta.labels ?? {}));
    // Add the label that contains the namespace's name if it is missing. Kubernetes 1.21 and later
    // set this label automatically, and network policies often rely on it.
    if (!all.has('kubernetes.io/metadata.name')) all.set('kubernetes.io/metadata.name', meta.name);
    const isTerminating = (meta.deletionTimestamp ?? '') !== '';
    const version = parseResourceVersion(meta.resourceVersion);
    return { name: meta.name, uid: meta.uid ?? '', isTerminating, version, labels: all };
  });
}

/**
 * Converts a Kubernetes `resourceVersion` to a number, or returns 0 if it is not numeric. The
 * numbers show the order of changes. This holds even across resource types, as long as those types
 * are stored in the same etcd cluster.
 */
export const parseResourceVersion = (text: unknown): number =>
  typeof text === 'string' && /^\d+$/.test(text) ? Number(text) : 0;

export function parsePolicy(raw: unknown): ObjectParseResult<Policy> {
  return tryParseObject((warnings) => {
    const { metadata: meta, spec } = policySchema.parse(raw);
    warnAboutUnknownFields('spec', spec, Object.keys(policySchema.shape.spec.shape), warnings);
    const selector = strictSelectorSchema.safeParse(spec.podSelector ?? {});
    if (!selector.success) {
      const { text } = describeParseError(selector.error);
      warnings.push(`an unknown field in spec.podSelector is ignored: ${text}`);
    }
    const ingress = (spec.ingress ?? []).flatMap(({ from, ports, ...unknown }, at) =>
      rule(from, ports, unknown, { name: `ingress rule ${at + 1}`, warnings }),
    );
    const egress = (spec.egress ?? []).flatMap(({ to, ports, ...unknown }, at) =>
      rule(to, ports, unknown, { name: `egress rule ${at + 1}`, warnings }),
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
      pods: parseLabelSelector(spec.podSelector ?? {}),
      ingress: types.has('Ingress') ? ingress : null,
      egress: types.has('Egress') ? egress : null,
    };
  });
}

/** The annotation that lists the networks to which a `MultiNetworkPolicy` applies. */
const POLICY_FOR = 'k8s.v1.cni.cncf.io/policy-for';
const multiPolicySchema = z.object({
  metadata: z.object({
    annotations: z.object({ [POLICY_FOR]: z.string().optional() }).nullish(),
  }),
});

/** Returns the networks that a policy applies to, each as `NETWORK` or `NAMESPACE/NETWORK`. */
const policyNetworks = (raw: unknown): readonly string[] =>
  (multiPolicySchema.safeParse(raw).data?.metadata.annotations?.[POLICY_FOR] ?? '')
    .split(',')
    .map((name) => name.trim())
    .filter((name) => name !== '');

/**
 * Reports whether a `MultiNetworkPolicy` applies to the Weave Net network. It also returns true if
 * the policy names no network at all. Such a policy is then reported as invalid by
 * `parseMultiNetworkPolicy` instead of being silently ignored.
 */
export function isPolicyForSecondNetwork(raw: unknown): boolean {
  const networks = policyNetworks(raw);
  return networks.length === 0 || networks.some((name) => name.split('/').at(-1) === NETWORK_NAME);
}

/** Parses a `MultiNetworkPolicy`, which has the same spec as a `NetworkPolicy`. */
export function parseMultiNetworkPolicy(raw: unknown): ObjectParseResult<Policy> {
  const parsed = parsePolicy(raw);
  if (!parsed.ok || policyNetworks(raw).length > 0) return parsed;
  const reason = `the policy does not apply to any network because the annotation ${POLICY_FOR} is missing`;
  return { ok: false, code: 'object-malformed', reason };
}

function policyTypes(given: readonly string[], warnings: string[]): Set<string> {
  const isKnown = (type: string): boolean => type === 'Ingress' || type === 'Egress';
  const known = given.filter(isKnown);
  const unknown = given.find((type) => !isKnown(type));
  if (unknown === undefined) return new Set(known);
  const reason = `unknown policy type "${toSafeWord(unknown, 32)}"`;
  if (known.length === 0) throw new ObjectParseError('object-malformed', reason);
  warnings.push(`${reason}; the recognised policy types still apply`);
  return new Set(known);
}

/**
 * Maximum size of a policy rule, calculated as (peers + ipBlock exceptions) × port matches. Each
 * combination becomes an nftables rule or set element, so a huge rule would delay all other policy
 * updates on the node.
 */
const MAX_RULE_SIZE = 50_000;

interface RuleContext {
  /** The rule's name in warnings, such as `ingress rule 1`. */
  readonly name: string;
  readonly warnings: string[];
}

/**
 * Parses one ingress or egress rule of a network policy, and returns it as a one-element array.
 * Returns an empty array if all of the rule's peers or all of its ports are invalid, or if the rule
 * has unknown fields or exceeds MAX_RULE_SIZE.
 */
function rule(
  rawPeers: readonly unknown[] | null | undefined,
  rawPorts: readonly unknown[] | null | undefined,
  unknownFields: object,
  context: RuleContext,
): PolicyRule[] {
  const [unknown] = Object.keys(unknownFields);
  if (unknown !== undefined) {
    const field = JSON.stringify(unknown.slice(0, 64));
    context.warnings.push(`${context.name} allows nothing: unknown field ${field}`);
    return [];
  }
  const peers = parseValidItems(
    rawPeers ?? [],
    (raw) => peer(peerSchema.parse(raw), context.warnings),
    'peer',
    context,
  );
  const ports = parseValidItems(
    rawPorts ?? [],
    (raw) => port(portSchema.parse(raw)),
    'port',
    context,
  );
  if (peers?.length === 0 || ports?.length === 0) return [];
  const parts = (peers ?? []).map((item) => (item.kind === 'block' ? 1 + item.except.length : 1));
  // Count the nftables port matches that this rule needs. Each protocol needs one match for all of
  // its port numbers, and another for all of its named ports.
  const kinds = new Set(ports?.map(({ protocol, port }) => `${protocol} ${typeof port}`));
  const size = parts.reduce((sum, count) => sum + count, 0) * Math.max(kinds.size, 1);
  if (size <= MAX_RULE_SIZE) return [{ peers, ports }];
  context.warnings.push(
    `${context.name} allows nothing because it exceeds the limit of ${MAX_RULE_SIZE} peer and port combinations`,
  );
  return [];
}

/**
 * Parses the list of peers or ports in a network policy rule. Returns null if the list is empty,
 * which in Kubernetes means "match everything".
 *
 * An invalid item is skipped with a warning. The policy as a whole is not rejected, because that
 * would leave its pods unprotected.
 */
function parseValidItems<T>(
  items: readonly unknown[],
  parse: (raw: unknown) => T,
  what: string,
  { name, warnings }: RuleContext,
): T[] | null {
  if (items.length === 0) return null;
  return items.flatMap((raw, at) => {
    try {
      return [parse(raw)];
    } catch (error) {
      const { text } = describeParseError(error);
      warnings.push(`${name}, ${what} ${at + 1} allows nothing: ${text}`);
      return [];
    }
  });
}

function peer(raw: z.infer<typeof peerSchema>, warnings: string[]): PolicyPeer {
  const { podSelector, namespaceSelector, ipBlock } = raw;
  if (ipBlock) {
    if (podSelector || namespaceSelector) {
      throw new ObjectParseError(
        'block-invalid',
        'a network policy peer cannot have both an ipBlock and a selector',
      );
    }
    const except = (ipBlock.except ?? []).map((cidr) => parseIpBlockCidr(cidr, warnings));
    return { kind: 'block', cidr: parseIpBlockCidr(ipBlock.cidr, warnings), except };
  }
  if (!podSelector && !namespaceSelector) {
    throw new ObjectParseError(
      'selector-invalid',
      'a network policy peer must have either a selector or an ipBlock',
    );
  }
  return {
    kind: 'pods',
    namespaces: namespaceSelector ? parseLabelSelector(namespaceSelector) : null,
    pods: parseLabelSelector(podSelector ?? {}),
  };
}

function port(raw: z.infer<typeof portSchema>): PolicyPort {
  const protocol = protocolOf(raw.protocol);
  const value = raw.port ?? null;
  if (typeof value === 'number') validatePortNumber(value);
  if (value === '')
    throw new ObjectParseError('port-invalid', 'a named port cannot have an empty name');
  const end = raw.endPort ?? null;
  if (end !== null && (typeof value !== 'number' || validatePortNumber(end) < value)) {
    throw new ObjectParseError(
      'port-invalid',
      `endPort ${end} is invalid: "port" must be a number that is not greater than endPort`,
    );
  }
  return { protocol, port: value, endPort: end };
}

function protocolOf(value: string | null | undefined): 'TCP' | 'UDP' | 'SCTP' {
  const name = value ?? 'TCP';
  if (name === 'TCP' || name === 'UDP' || name === 'SCTP') return name;
  throw new ObjectParseError('port-invalid', `unknown protocol "${toSafeWord(name, 32)}"`);
}
