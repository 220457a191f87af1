/**
 * Parses ClusterNetworkPolicy objects. Unlike a NetworkPolicy, such a policy can deny traffic, so
 * skipping an invalid part could allow traffic that the administrator meant to block. Every invalid
 * or unsupported part therefore produces a warning and fails closed:
 *
 * - An invalid Accept rule matches no traffic, and any other invalid rule denies all traffic, as
 *   the API specifies.
 * - If the subject, tier or priority is invalid, the policy's Accept rules are ignored and Pass is
 *   treated as Deny. The policy is given the widest subject or the highest precedence that it could
 *   have had.
 *
 * Source: policy.networking.k8s.io/v1beta1.
 */
import * as z from 'zod';
import { PROTOCOLS } from '../../../../host/filter/filter-rule.ts';
import type {
  ClusterPolicy,
  ClusterPolicyRule,
  PolicyPeer,
  PolicyPort,
} from './cluster-objects.ts';
import {
  describeParseError,
  metadataSchema,
  ObjectParseError,
  type ObjectParseResult,
  parseIpBlockCidr,
  parseLabelSelector,
  shortStringSchema,
  strictSelectorSchema,
  tryParseObject,
  warnAboutUnknownFields,
} from './parse-schemas.ts';

/** Maximum number of items in a list. The CRD currently allows 25. */
const MAX_ITEMS = 100;
const listSchema = <T extends z.ZodType>(item: T) => z.array(item).min(1).max(MAX_ITEMS);

const podsSchema = z.strictObject({
  namespaceSelector: strictSelectorSchema.optional(),
  podSelector: strictSelectorSchema,
});

const subjectSchema = z.strictObject({
  namespaces: strictSelectorSchema.optional(),
  pods: podsSchema.optional(),
});

const egressPeerSchema = subjectSchema.extend({
  nodes: strictSelectorSchema.optional(),
  networks: listSchema(shortStringSchema).optional(),
  domainNames: z.unknown().optional(),
});

const portNumberSchema = z.int().min(1).max(65_535);
const transportSchema = z.strictObject({
  destinationPort: z.strictObject({
    number: portNumberSchema.optional(),
    range: z.strictObject({ start: portNumberSchema, end: portNumberSchema }).optional(),
  }),
});

const protocolSchema = z.strictObject({
  tcp: transportSchema.optional(),
  udp: transportSchema.optional(),
  sctp: transportSchema.optional(),
  destinationNamedPort: shortStringSchema.min(1).optional(),
});

const commonRuleSchema = z.strictObject({
  name: shortStringSchema.optional(),
  action: z.enum(['Accept', 'Deny', 'Pass']),
  protocols: listSchema(protocolSchema).optional(),
});

const RULE_SCHEMAS = {
  ingress: commonRuleSchema
    .extend({ from: listSchema(subjectSchema) })
    .transform(({ from, ...rule }) => ({ ...rule, peers: from })),
  egress: commonRuleSchema
    .extend({ to: listSchema(egressPeerSchema) })
    .transform(({ to, ...rule }) => ({ ...rule, peers: to })),
};

const policySchema = z.object({
  metadata: metadataSchema,
  spec: z.record(z.string(), z.unknown()),
});
const SPEC_FIELDS = ['tier', 'priority', 'subject', 'ingress', 'egress'];
const tierSchema = z.enum(['Admin', 'Baseline']);
const prioritySchema = z.int().min(0).max(1000);

const EVERYTHING = parseLabelSelector({});

export function parseClusterPolicy(raw: unknown): ObjectParseResult<ClusterPolicy> {
  return tryParseObject((warnings) => {
    const { metadata, spec } = policySchema.parse(raw);
    warnAboutUnknownFields('spec', spec, SPEC_FIELDS, warnings);
    let canOnlyDeny = false;
    const read = <T>(field: string, parse: (value: unknown) => T, fallback: T, effect: string) => {
      try {
        return parse(spec[field]);
      } catch (error) {
        const { text } = describeParseError(error);
        warnings.push(
          `the ${field} is invalid, so the policy ${effect}, ignores its Accept rules and treats Pass as Deny: ${text}`,
        );
        canOnlyDeny = true;
        return fallback;
      }
    };
    const allPods = { namespaces: EVERYTHING, pods: EVERYTHING };
    const subject = read('subject', parseSubject, allPods, 'applies to all pods');
    const tier = read('tier', (value) => tierSchema.parse(value), 'Admin', 'is in the Admin tier');
    const priority = read('priority', (value) => prioritySchema.parse(value), 0, 'has priority 0');
    const rulesOf = (direction: keyof typeof RULE_SCHEMAS): ClusterPolicyRule[] => {
      const rules = [spec[direction] ?? []]
        .flat()
        .flatMap((rule, at) => parseRule(rule, direction, at, warnings));
      if (!canOnlyDeny) return rules;
      return rules.flatMap((rule) => (rule.action === 'Accept' ? [] : { ...rule, action: 'Deny' }));
    };
    const ingress = rulesOf('ingress');
    const egress = rulesOf('egress');
    const { name, uid } = metadata;
    return { name, uid: uid ?? '', tier, priority, ...subject, ingress, egress, warnings };
  });
}

/** Parses one rule. Returns an empty array for an Accept rule that cannot be enforced. */
function parseRule(
  raw: unknown,
  direction: keyof typeof RULE_SCHEMAS,
  index: number,
  warnings: string[],
): ClusterPolicyRule[] {
  const { name, action } = (raw ?? {}) as { name?: unknown; action?: unknown };
  const quoted =
    typeof name === 'string' && name !== '' ? ` ${JSON.stringify(name.slice(0, 100))}` : '';
  const label = `${direction} rule ${index + 1}${quoted}`;
  try {
    const rule = RULE_SCHEMAS[direction].parse(raw);
    const peers = rule.peers.flatMap((peer) => parsePeer(peer, warnings));
    const ports = rule.protocols?.flatMap(parseProtocol) ?? null;
    return [{ label, action: rule.action, peers, ports }];
  } catch (error) {
    const { text } = describeParseError(error);
    const effect = action === 'Accept' ? 'accepts nothing' : 'denies all traffic';
    warnings.push(`${label} ${effect} because it cannot be enforced as written: ${text}`);
    return action === 'Accept' ? [] : [{ label, action: 'Deny', peers: null, ports: null }];
  }
}

/**
 * Checks that exactly one field of a union is set. An empty union usually means that the API server
 * has removed a field that its version of the CRD does not define.
 */
function requireOneField(union: object, what: string): void {
  if (Object.keys(union).length === 1) return;
  throw new ObjectParseError('object-malformed', `a ${what} must have exactly one field`);
}

type PodSelectors = Pick<ClusterPolicy, 'namespaces' | 'pods'>;

function parseSubject(raw: unknown): PodSelectors {
  const subject = subjectSchema.parse(raw);
  requireOneField(subject, 'subject');
  return parsePodSelectors(subject);
}

const parsePodSelectors = ({ namespaces, pods }: z.infer<typeof subjectSchema>): PodSelectors => ({
  namespaces: parseLabelSelector(namespaces ?? pods?.namespaceSelector ?? {}),
  pods: parseLabelSelector(pods?.podSelector ?? {}),
});

function parsePeer(peer: z.infer<typeof egressPeerSchema>, warnings: string[]): PolicyPeer[] {
  requireOneField(peer, 'peer');
  if (peer.domainNames !== undefined) {
    throw new ObjectParseError('peer-invalid', 'domainNames peers are not supported');
  }
  if (peer.nodes !== undefined) return [{ kind: 'nodes', nodes: parseLabelSelector(peer.nodes) }];
  if (peer.networks === undefined) return [{ kind: 'pods', ...parsePodSelectors(peer) }];
  return peer.networks.map((text) => ({
    kind: 'block',
    cidr: parseIpBlockCidr(text, warnings),
    except: [],
  }));
}

function parseProtocol(raw: z.infer<typeof protocolSchema>): PolicyPort[] {
  requireOneField(raw, 'protocol');
  const transports = { TCP: raw.tcp, UDP: raw.udp, SCTP: raw.sctp };
  return PROTOCOLS.flatMap((protocol): PolicyPort[] => {
    // A named port has no protocol of its own. It takes the protocol of the container port.
    if (raw.destinationNamedPort !== undefined) {
      return [{ protocol, port: raw.destinationNamedPort, endPort: null }];
    }
    const port = transports[protocol]?.destinationPort;
    if (port === undefined) return [];
    requireOneField(port, 'destinationPort');
    const { number = null, range } = port;
    if (range === undefined) return [{ protocol, port: number, endPort: null }];
    if (range.start <= range.end) return [{ protocol, port: range.start, endPort: range.end }];
    throw new ObjectParseError('port-invalid', 'a port range must not end before it starts');
  });
}
