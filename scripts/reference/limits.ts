/** Renders the reference of the limits that a user can reach, from their constants. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { page, table } from './markdown.ts';

const INTRODUCTION = `A command or request that would exceed a limit is refused with a message that gives the number, unless the last column says
otherwise. [The options](options.md) have their own ranges, and [known limits](../known-limits.md) lists what Weave Net cannot do.`;

/** `constant` is a source file and the name of a constant in it, separated by a space. */
type Limit = readonly [what: string, constant: string, note?: string];

const SECTIONS: Readonly<Record<string, readonly Limit[]>> = {
  'A network': [
    ['Members', 'lib/core/limits.ts MAX_PEERS'],
    ['Rules', 'features/access/rules/rule.ts MAX_RULES'],
    [
      'Route approvals, grants, publications and placed services together',
      'mesh/members/policy-limits.ts MAX_POLICIES_BESIDE_RULES',
      'The grants that a new rule needs may exceed it.',
    ],
    ['Those and the rules together', 'mesh/members/policy-limits.ts MAX_POLICIES'],
    [
      'Signed changes since the last password rotation',
      'mesh/members/trust-store.ts records',
      'The last tenth is reserved for removing hosts.',
    ],
    [
      'Routed networks',
      'features/gateway/route-record.ts MAX_ROUTES',
      'A host ignores further ones.',
    ],
    [
      'DNS records of other hosts',
      'dns/name-table.ts MAX_REMOTE_DNS_ENTRIES',
      'A host logs and ignores further ones.',
    ],
  ],
  'A host': [
    [
      'Bridge ports',
      'lib/core/limits.ts MAX_BRIDGE_PORTS',
      'Each workload and VM takes one, and so does the router.',
    ],
    [
      'DNS records',
      'dns/name-table.ts MAX_DNS_ENTRIES_PER_PEER',
      'A name takes one for each IPv4 and IPv6 address.',
    ],
    [
      'Connections to peers',
      'lib/core/limits.ts DEFAULT_CONNECTION_LIMIT',
      '`--conn-limit` changes it.',
    ],
    ['Valid join tokens', 'features/membership/join-token-registry.ts MAX_JOIN_TOKENS'],
    ['Advertised routes', 'features/gateway/route-record.ts MAX_OFFERS'],
    ['Accepted or declined routes', 'features/gateway/route-record.ts MAX_ROUTES'],
    ['Exposed addresses', 'host/routes/exposed-address-manager.ts MAX_EXPOSURES'],
    [
      'Network cards of VMs',
      'workloads/vms/vm-registry.ts MAX_VMS',
      'The one that stopped first is forgotten.',
    ],
    [
      'Multicast groups with listeners',
      'features/multicast/local-listeners.ts MAX_MULTICAST_GROUPS',
      'Further groups are not tracked.',
    ],
    ['API requests that wait for an address', 'lib/api/transport.ts MAX_WAITING_API_REQUESTS'],
  ],
  'A workload': [
    ['Addresses', 'workloads/registry/workload-connector.ts MAX_WORKLOAD_ADDRESSES'],
    [
      "Addresses behind a VM's port",
      'workloads/vms/vm-registry.ts MAX_ADDRESSES_PER_PORT',
      '`weave status` reports the port.',
    ],
    [
      'UDP flows on an admin that is closed to workers',
      'fastdp/gate/flow-table.ts MAX_FLOWS_PER_OWNER',
      "Fewer if `/run` is small. Further flows replace only that workload's oldest, and `weave status` reports it.",
    ],
    ['Routes in a CNI configuration', 'workloads/cni/network-config.ts MAX_ROUTES'],
    [
      'Combinations of peer and port in a rule of a network policy',
      'features/kubernetes/network-policy/compiler/parse-objects.ts MAX_RULE_SIZE',
      'The rule allows nothing, and a warning says so.',
    ],
  ],
  Input: [
    ['Bytes in `weave.yaml`', 'router/options/read-local-file.ts MAX_FILE_BYTES'],
    ['Bytes in the password', 'router/options/load-password.ts MAX_PASSWORD_BYTES'],
    [
      'Bytes in an API request, which may contain a rule file',
      'lib/api/transport.ts MAX_BODY_BYTES',
    ],
    ['Levels of nesting in JSON or YAML', 'lib/core/limits.ts MAX_NESTING_DEPTH'],
    ['Addresses in one command', 'lib/api/transport.ts MAX_ADDRESSES_PER_REQUEST'],
    ['Names in one `weave attach`', 'lib/api/transport.ts MAX_DNS_NAMES_PER_REQUEST'],
    ['Hosts in one command', 'lib/api/transport.ts MAX_PEERS_PER_REQUEST'],
    ['Addresses in `weave join`', 'lib/api/join/join-endpoints.ts MAX_ISSUER_ADDRESSES'],
    [
      'Seconds for which a join token is valid',
      'lib/api/join/join-endpoints.ts MAX_JOIN_TOKEN_TTL_SECONDS',
    ],
    ['Characters in a DNS name', 'lib/core/domain-name.ts MAX_NAME_CHARS'],
    ['Characters in a name in a rule', 'features/access/rules/rule.ts MAX_NAME_CHARS'],
    [
      'Characters in a template of `weave report`',
      'router/report/render-go-template.ts MAX_TEMPLATE_CHARS',
    ],
  ],
};

/** Reads a constant that is a number or a product of numbers. It need not be exported. */
function readConstant(root: string, constant: string): number {
  const [path = '', name] = constant.split(' ');
  const declaration = new RegExp(`(?:const ${name} =|\\{ ${name}:) (\\d[\\d_ *]*)[;,]`);
  const [, product] = declaration.exec(readFileSync(join(root, path), 'utf8')) ?? [];
  if (product === undefined) throw new Error(`${path} has no numeric constant ${name}`);
  const factors = product.replaceAll('_', '').split('*');
  return factors.reduce((result, factor) => result * Number(factor), 1);
}

export function renderLimitsPage(root: string): string {
  const sections = Object.entries(SECTIONS).flatMap(([title, limits]) => [
    `## ${title}`,
    table(
      ['what', 'limit', 'note'],
      limits.map(([what, constant, note = '']) => [
        what,
        readConstant(root, constant).toLocaleString('en-US'),
        note,
      ]),
    ),
  ]);
  return page('Limits', [INTRODUCTION, ...sections]);
}
