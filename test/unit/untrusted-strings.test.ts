/**
 * Puts hostile text in each string of each message from a peer, and checks that none of it comes
 * out of the decoder, either in the result or in an error.
 */

import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { nameserverGossipCodec } from '../../dns/legacy/gossip-codec.ts';
import { computeNameEntryKey, type DnsNameEntry } from '../../dns/name-entry.ts';
import { decodeDnsNameEntries, encodeDnsNameEntries } from '../../dns/name-replicator.ts';
import { decodeRuleNameNotices } from '../../features/access/names/rule-name-notices.ts';
import { decodeRuleFault } from '../../features/access/rules/rule-faults.ts';
import { decodeSurveyMessage } from '../../features/dashboard/survey-message.ts';
import { parseWeaveCidrVariable } from '../../features/docker/legacy/containers.ts';
import { decodeNetworkRecord } from '../../features/docker/network-entry.ts';
import { decodeProjectCopies } from '../../features/docker/placements/project-directory.ts';
import { decodeRouteRecord } from '../../features/gateway/route-record.ts';
import { decodePodPortsRecord } from '../../features/kubernetes/network-policy/pod-address-exchange.ts';
import { parseNetworkAnnotation } from '../../features/kubernetes/second-network/parse-annotation.ts';
import { JoinForwarder } from '../../features/membership/join-forwarder.ts';
import { formatPolicyText } from '../../features/membership/member-directory.ts';
import { decodeMulticastSubscriptions } from '../../features/multicast/group-subscriptions.ts';
import {
  decodeIpamState,
  decodeIpamUnicast,
  encodeIpamState,
  encodeIpamUnicast,
} from '../../ipam/peers/message-codec.ts';
import { decodeNetworkSecrets } from '../../lib/api/join/exchange.ts';
import { concatBytes, encodeUtf8 } from '../../lib/core/bytes.ts';
import { toDnsLabel } from '../../lib/core/domain-name.ts';
import { WeaveError } from '../../lib/core/errors.ts';
import type { Ipv4 } from '../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { toSafeNickname, toSafeWord } from '../../lib/core/untrusted-text.ts';
import { systemRandom } from '../../lib/sys/random.ts';
import { NOOP_GOSSIP_SENDER, type PartialGossipChannel } from '../../mesh/gossip/gossip-channel.ts';
import { describeRangeMismatch, parseFeatures } from '../../mesh/peer/handshake-features.ts';
import {
  decodePeerNameMessage,
  encodePeerNameMessage,
} from '../../mesh/peer/peer-name-conflict-resolver.ts';
import type { HOST_RECORD_TYPE } from '../../mesh/records/signed-record.ts';
import { decodeCompactTopology } from '../../mesh/topology/compact-topology-codec.ts';
import { decodeTopology, encodeTopology } from '../../mesh/topology/legacy-topology-codec.ts';
import { decodeLinkCosts } from '../../mesh/topology/link-costs.ts';
import { decodeRouterInfo } from '../../router/peers/router-info-exchange.ts';
import { decodeContainerSummaries } from '../../workloads/containers/container-directory.ts';
import { DhcpMessageType, parseDhcp } from '../../workloads/vms/dhcp-message.ts';
import { fc } from '../support/fast-check.ts';
import { encodeCompactTopology } from '../support/topology.ts';
import { dhcpRequest } from '../support/traffic/dhcp.ts';
import { projectRoot } from '../support/vectors.ts';

const HOSTILE = [...' \n\r\t\0\u001b\u009b\u202e\u2800\u00a0$`\'"\\;|&<>(){}*#!'].map(
  (character) => `q${character}q`,
);
const PEER = 1 as PeerName;
const IP = '10.32.0.9';
const LAN = '192.168.7.0/24';
const MAC = '02:00:00:00:00:01';

/** Marks a string in a message. Returns either the valid text or a hostile variant of it. */
type Field = <T extends string>(valid: T) => T;
/** A source file, and a function that builds a message and decodes it with that file's decoder. */
type Decoder = readonly [file: string, decode: (s: Field) => unknown];

/** Encodes a value as JSON, and marks every string in it. */
const json = (s: Field, value: unknown): Uint8Array =>
  encodeUtf8(JSON.stringify(value, (_, field) => (typeof field === 'string' ? s(field) : field)));
const afterHeader = (bytes: number, text: string): Uint8Array =>
  concatBytes(new Uint8Array(bytes).fill(1), encodeUtf8(text));
const withLength = (text: string): string => String.fromCharCode(Buffer.byteLength(text)) + text;

const dnsEntry = (s: Field): DnsNameEntry => ({
  hostname: s('web.weave.local.'),
  containerId: s('weave:host'),
  origin: PEER,
  type: 'A',
  data: IP,
  version: 1,
  tombstone: 0,
});

function peerEntry(s: Field, address = s('[fe80::1%eth0]:6783')) {
  const link = { remotePeer: PEER, remoteTcpAddr: address, outbound: true, established: true };
  const connections = new Map([[PEER, link]]);
  return { name: PEER, nickname: s('host1'), uid: 1n, version: 1n, shortId: null, connections };
}

/** The type checker requires an entry for every record type. */
const RECORDS: Record<keyof typeof HOST_RECORD_TYPE, Decoder | 'no strings'> = {
  names: [
    'dns/name-replicator.ts',
    (s) => {
      const entry = { ...dnsEntry(s), type: s('CNAME'), data: s('db.weave.local.') };
      return decodeDnsNameEntries(encodeDnsNameEntries([entry]), PEER);
    },
  ],
  groups: [
    'features/multicast/group-subscriptions.ts',
    (s) => decodeMulticastSubscriptions(afterHeader(9, s('router'))),
  ],
  facts: [
    'router/peers/router-info-exchange.ts',
    (s) => decodeRouterInfo(afterHeader(6, `${s('3.0.0+1')} ${s('eth0')}`)),
  ],
  linkCosts: [
    'mesh/topology/link-costs.ts',
    (s) => decodeLinkCosts(afterHeader(9, withLength(s('outages')))),
  ],
  verdicts: 'no strings',
  ruleFault: [
    'features/access/rules/rule-faults.ts',
    (s) => decodeRuleFault(encodeUtf8(s('no-dns'))),
  ],
  routes: [
    'features/gateway/route-record.ts',
    (s) => {
      const saved = { network: LAN, rank: 1, site: 'home', sameLan: [MAC] };
      const offer = {
        ...saved,
        isActive: true,
        nic: { address: IP, mac: MAC },
        probeTargets: [IP],
        neighbours: [IP],
      };
      const lists = { locallyRouted: [LAN], unreachable: [LAN], notAccepted: [LAN] };
      return decodeRouteRecord(
        json(s, { addresses: [IP], offers: [offer], ...lists, isForwarding: true }),
      );
    },
  ],
  ruleNames: [
    'features/access/names/rule-name-notices.ts',
    (s) => {
      const former = { name: 'db', address: IP };
      const deleted = { name: 'db', data: IP };
      const warning = { ...former, code: 'vm-renamed', holder: MAC, requested: 'web' };
      return decodeRuleNameNotices(
        json(s, [
          {
            former,
            deleted,
            saved: { ...deleted, origin: PEER, keyId: '0'.repeat(32), scope: IP },
            warning,
          },
        ]),
      );
    },
  ],
  projects: [
    'features/docker/placements/project-directory.ts',
    (s) => decodeProjectCopies(json(s, [{ project: 'shop', applied: ['app'], running: ['db'] }])),
  ],
  dockerNetworks: [
    'features/docker/network-entry.ts',
    (s) => {
      // The address and the number of names are valid UTF-8, like the strings around them.
      const rest = `\x0a\x30\x00\x01${withLength(s('c0ffee'))}\x01${withLength(s('db'))}`;
      return decodeNetworkRecord(afterHeader(6, withLength(s('shop_default')) + rest));
    },
  ],
  containers: [
    'workloads/containers/container-directory.ts',
    (s) =>
      decodeContainerSummaries(
        // The empty string stands for an empty list of addresses.
        afterHeader(37, [s('shop-db-1'), s('shop'), s('db'), ''].map(withLength).join('')),
      ),
  ],
  podPorts: [
    'features/kubernetes/network-policy/pod-address-exchange.ts',
    (s) => {
      const names = [s('node-1'), s('shop/db')].map((name) => `\0${withLength(name)}`);
      return decodePodPortsRecord(afterHeader(8, `${names.join('')}\0`));
    },
  ],
  roundTrips: 'no strings',
  exitNode: 'no strings',
  host: 'no strings',
  absent: 'no strings',
  rollCall: 'no strings',
  endpoints: 'no strings',
  versionLimit: 'no strings',
};

const DECODERS: readonly Decoder[] = [
  ...Object.values(RECORDS).filter((record) => record !== 'no strings'),
  [
    'features/dashboard/survey-message.ts',
    (s) => {
      const traffic = { bytesSent: 1, bytesReceived: 2 };
      const claims = {
        ...{ atMs: 1, traffic, meshPort: 6783 },
        problems: [{ code: 'over-tcp', severity: 'warning', subject: 'host/a', peer: MAC }],
        links: [{ peer: MAC, isEncrypted: true, isOverTcp: true, ...traffic }],
        denied: [{ from: 'web', to: 'db', service: 'tcp/22', isSpoofed: false, packets: 1 }],
        ports: [{ container: 'web', protocol: 'tcp', first: 80, last: 80 }],
        workloads: [{ id: 'vm', name: 'vm', addresses: [IP], isOff: false }],
      };
      return decodeSurveyMessage(json(s, { id: 1, digest: 'ab', claims }));
    },
  ],
  [
    'mesh/peer/handshake-features.ts',
    (s) => {
      const valid = {
        PeerNameFlavour: 'mac',
        Name: MAC,
        NickName: 'host1',
        UID: '1',
        ConnID: '1',
        ShortID: '1',
        Trusted: 'true',
        Overlays: 'sleeve',
        Ciphers: 'nacl',
        IPv4Range: LAN,
        IPv6Range: 'fd00::/96',
      };
      const features = new Map(Object.entries(valid).map(([key, text]) => [key, s(text)]));
      return [parseFeatures(features), describeRangeMismatch(valid, features)];
    },
  ],
  ['mesh/topology/legacy-topology-codec.ts', (s) => decodeTopology(encodeTopology([peerEntry(s)]))],
  [
    'mesh/topology/compact-topology-codec.ts',
    (s) => {
      const entry = peerEntry(s, `[fe80::1%${s('eth0')}]:6783`);
      return decodeCompactTopology(encodeCompactTopology([{ kind: 'complete', entry }]));
    },
  ],
  [
    'mesh/peer/peer-name-conflict-resolver.ts',
    (s) => {
      const claim = {
        name: PEER,
        uid: 1n,
        namePriorityMs: 1,
        about: 1n,
        proof: new Uint8Array(64),
      };
      return decodePeerNameMessage(
        encodePeerNameMessage({ ...claim, kind: 'question', nickname: s('host1') }),
      );
    },
  ],
  [
    'mesh/members/trust-record.ts',
    (s) => [
      formatPolicyText({ type: 'rule', text: `${s('web')} [${s('db')}]` }, String),
      formatPolicyText({ type: 'route', text: `${s(LAN)} ${s(MAC)} ${'0'.repeat(32)}` }, String),
      formatPolicyText({ type: 'grant', text: `${s('db')} ${s(MAC)} ${'0'.repeat(32)}` }, String),
    ],
  ],
  [
    'ipam/peers/message-codec.ts',
    (s) => {
      const ballot = { step: 'refuse', target: PEER, round: 1n, reason: s('busy') } as const;
      const v3 = { v3Peers: new Set([PEER]), ballot, claim: null };
      const nicknames = new Map([[PEER, s('host1')]]);
      const handshake = {
        ...{ epoch: 1n, confirms: 0n, number: 1n, answers: 0n, readiness: 0, uses: [], wanted: [] },
        ...{ wantsRing: false, wantsClaim: false, transfer: null, accepted: null },
        claim: { uid: 1n, version: 1n, ring: 0n, owns: [] },
        universe: { start: 0, end: 8 },
        shared: [{ address: 1 as Ipv4, ident: s('/run/netns/web') }],
      };
      return [
        decodeIpamState(
          encodeIpamState({ nowSeconds: 0n, nicknames, paxos: null, ring: null, v3 }),
        ),
        decodeIpamUnicast(encodeIpamUnicast({ type: 'handshake', handshake })),
      ];
    },
  ],
  [
    'dns/legacy/gossip-codec.ts',
    (s) =>
      nameserverGossipCodec.decode(
        nameserverGossipCodec.encode({ timestamp: 0, entries: [dnsEntry(s)] }),
      ),
  ],
  [
    'lib/api/join/exchange.ts',
    (s) => {
      const grant = { psk: '00', caKey: '00', certificate: '00', password: null };
      return decodeNetworkSecrets(json(s, { grant, options: { [s('ipalloc-range')]: LAN } }));
    },
  ],
  [
    'features/docker/legacy/containers.ts',
    (s) => parseWeaveCidrVariable([`WEAVE_CIDR=${s('net:default')}`]),
  ],
  [
    'workloads/vms/dhcp-message.ts',
    (s) => parseDhcp(dhcpRequest({ type: DhcpMessageType.discover, mac: MAC, hostName: s('vm') })),
  ],
  [
    'features/kubernetes/second-network/parse-annotation.ts',
    (s) => parseNetworkAnnotation(s('lan0')),
  ],
  [
    'features/membership/join-forwarder.ts',
    (s) => {
      const channels: PartialGossipChannel[] = [];
      const addresses: string[] = [];
      new JoinForwarder(
        {
          registerChannel: (channel) => {
            channels.push(channel);
            return NOOP_GOSSIP_SENDER;
          },
        },
        ({ remoteAddr }) => {
          addresses.push(remoteAddr);
          return { handleBytes() {}, handleClosed() {} };
        },
        systemRandom,
      );
      const open = concatBytes(Uint8Array.of(0), afterHeader(8, s('192.0.2.1:4000')));
      channels[0]?.onGossipUnicast?.(open, PEER, 0);
      return addresses;
    },
  ],
];

/** The other files that decode text, by the reason why they need no grammar. */
const EXEMPT = {
  'generic codecs': ['lib/core/bytes.ts', 'lib/core/gob/decoder.ts', 'lib/core/gob/wire-types.ts'],
  'channel names are only lookup keys': [
    'mesh/gossip/control-message.ts',
    'mesh/gossip/digest-sync.ts',
  ],
  'the text is only matched against a pattern': ['features/publications/publication-channel.ts'],
  'its callers are checked instead': ['lib/core/schemas.ts'],
  'record IDs are only lookup keys': ['features/access/commands/change-confirmer.ts'],
  'the password is never printed': [
    'lib/api/join/io/join-files.ts',
    'lib/core/crypto/network-password.ts',
    'mesh/members/local-membership.ts',
    'features/membership/membership-store.ts',
  ],
  'the text comes from root on this host': [
    'ipam/legacy/persisted-state.ts',
    'router/options/router-config.ts',
    'router/upgrade/dry-run.ts',
    'router/state/legacy/boltdb-reader.ts',
  ],
};

/** Returns all keys and values in a result, except for the ID that is kept only to be relayed. */
function flatten(value: unknown): string[] {
  if (typeof value !== 'object' || value === null) return [String(value)];
  if (value instanceof Map || value instanceof Set) return flatten([...value]);
  return Object.entries(value).flatMap(([key, field]) =>
    key === 'wireContainerId' ? [] : [key, ...flatten(field)],
  );
}

/** Decodes a message in which the string with the given index has been changed. */
function decodeChanged([, decode]: Decoder, index: number, change: (text: string) => string) {
  let at = 0;
  try {
    return flatten(
      decode((text) => (at++ === index ? (change(text) as typeof text) : text)),
    ).join();
  } catch (error) {
    assert.ok(error instanceof WeaveError, String(error));
    return error.message;
  }
}

for (const decoder of DECODERS) {
  const [file, decode] = decoder;
  test(`${file} lets no hostile text through`, () => {
    const fields: string[] = [];
    const honest = decode((text) => {
      fields.push(text);
      return text;
    });
    for (const [index, field] of fields.entries()) {
      for (const hostile of HOSTILE) {
        const outputs = [hostile, hostile + field, field + hostile].map((text) =>
          decodeChanged(decoder, index, () => text),
        );
        assert.notEqual(outputs[0], flatten(honest).join(), `${field} was never decoded`);
        for (const output of outputs) assert.ok(!output.includes(hostile), JSON.stringify(output));
      }
    }
  });
}

test('every source file that decodes text is tested here or exempt', () => {
  const listed = [...DECODERS.map(([file]) => file), ...Object.values(EXEMPT).flat()];
  const missing = readdirSync(projectRoot, { withFileTypes: true })
    .filter(
      (entry) => entry.isDirectory() && !/^(\.|dist|node_modules|test|bench)/.test(entry.name),
    )
    .flatMap(({ name }) =>
      readdirSync(join(projectRoot, name), { recursive: true }).map((file) => `${name}/${file}`),
    )
    .filter((file) => file.endsWith('.ts') && !listed.includes(file))
    .filter((file) =>
      /decode(Utf8|Json)\(|gob\.string/.test(readFileSync(join(projectRoot, file), 'utf8')),
    );
  assert.deepEqual(missing, []);
});

test('any text becomes one word, which further hops do not change', async () => {
  const texts = fc.oneof(fc.string(), fc.string({ unit: 'binary', maxLength: 300, size: 'max' }));
  await fc.assert(
    fc.property(texts, (text) => {
      const word = toSafeWord(text);
      const nickname = toSafeNickname(text);
      assert.match(word, /^(?!-)[\w.:/@+%-]{0,100}$/);
      assert.match(nickname, /^(?!-)[\w.%-]{0,253}$/);
      assert.deepEqual([toSafeWord(word), toSafeNickname(nickname)], [word, nickname]);
    }),
  );
  assert.equal(toSafeNickname('--my höst:1'), '%2D-my%20h%C3%B6st%3A1');
  assert.equal(toDnsLabel(toSafeNickname('My Host')), 'my-host');
});

test('a DNS entry with an unusual container ID keeps its identity when it is relayed', () => {
  const { encode, decode } = nameserverGossipCodec;
  const entry = { ...dnsEntry((text) => text), hostname: 'web-.weave.local.' };
  // Percent-encoding would reverse the order of these IDs, and Weave Net 2 requires sorted entries.
  const valid = ['a1', 'a~ b'].map((containerId) => ({ ...entry, containerId }));
  const sent = [
    ...valid,
    { ...entry, hostname: `${'a'.repeat(64)}.` },
    { ...entry, hostname: 'a..' },
  ];
  for (const entries of [
    decode(encode({ timestamp: 0, entries: sent })).entries,
    decodeDnsNameEntries(encodeDnsNameEntries(sent), PEER),
  ]) {
    assert.deepEqual(entries.map(computeNameEntryKey), valid.map(computeNameEntryKey));
    assert.deepEqual(encode({ timestamp: 0, entries }), encode({ timestamp: 0, entries: valid }));
  }
});
