/**
 * Checks that the messages of a release keep their meaning, and that every control message, gossip
 * channel and record type has a fixture. See test/vectors/README.md.
 */

import assert from 'node:assert/strict';
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { decodeDnsNameEntries } from '../../dns/name-replicator.ts';
import { decodeConfirmationMessage } from '../../features/access/commands/change-confirmer.ts';
import { decodeRuleNameNotices } from '../../features/access/names/rule-name-notices.ts';
import { decodeRuleFault } from '../../features/access/rules/rule-faults.ts';
import { RttExchange } from '../../features/dashboard/rtt-exchange.ts';
import { decodeSurveyMessage } from '../../features/dashboard/survey-message.ts';
import { decodeNetworkRecord } from '../../features/docker/network-entry.ts';
import { decodeProjectCopies } from '../../features/docker/placements/project-directory.ts';
import { decodeExitRecord, decodeRouteRecord } from '../../features/gateway/route-record.ts';
import { decodePodPortsRecord } from '../../features/kubernetes/network-policy/pod-address-exchange.ts';
import { HandOverService } from '../../features/membership/hand-over-service.ts';
import { JoinForwarder } from '../../features/membership/join-forwarder.ts';
import { decodeMulticastSubscriptions } from '../../features/multicast/group-subscriptions.ts';
import { decodePublicationMessage } from '../../features/publications/publication-channel.ts';
import { decodeVerdicts } from '../../features/publications/verdict-board.ts';
import { decodeIpamState, decodeIpamUnicast } from '../../ipam/peers/message-codec.ts';
import { RTT_ENCODING } from '../../lib/api/network-overview.ts';
import { ByteReader } from '../../lib/core/bytes.ts';
import { parseIp } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import {
  CONTROL_TAG,
  decodeGossip,
  decodeOverlayControl,
  GOSSIP_TAGS,
  type GossipMessage,
} from '../../mesh/gossip/control-message.ts';
import type { PartialGossipChannel } from '../../mesh/gossip/gossip-channel.ts';
import { decodeMembershipMessage } from '../../mesh/members/membership-messages.ts';
import { decodeTrustRecordList, type TrustRecord } from '../../mesh/members/trust-record.ts';
import type { Mesh } from '../../mesh/mesh.ts';
import { HolePunchManager } from '../../mesh/pair/hole-punch-manager.ts';
import { readNatCandidates } from '../../mesh/pair/nat-candidates.ts';
import { decodePeerNameMessage } from '../../mesh/peer/peer-name-conflict-resolver.ts';
import { PeerPresenceTracker } from '../../mesh/records/peer-presence-tracker.ts';
import {
  decodeSignedRecords,
  HOST_RECORD_TYPE,
  type RecordPubSub,
} from '../../mesh/records/signed-record.ts';
import { decodeCompactTopology } from '../../mesh/topology/compact-topology-codec.ts';
import { TopologyVersionLimits } from '../../mesh/topology/entry-version-limits.ts';
import { decodeLinkCosts } from '../../mesh/topology/link-costs.ts';
import { decodeCheckMessage } from '../../router/delivery/probe-exchange.ts';
import { PeerLivenessChecker } from '../../router/peers/peer-liveness-checker.ts';
import { decodeRouterInfo } from '../../router/peers/router-info-exchange.ts';
import { decodeContainerSummaries } from '../../workloads/containers/container-directory.ts';
import { fake } from '../support/context.ts';
import { testEnv } from '../support/env.ts';
import { asJson, assertIncludes, loadVectors, projectRoot } from '../support/vectors.ts';

const FILE = '3.0.0/messages.json';
const fixtures = loadVectors<{ kind: string; messages: string[]; meaning?: unknown }[]>(FILE);
const LOCAL_PEER = 0x7a00_0000_0001 as PeerName;

/** The channels whose fixtures are in `protocol-3.json` and `dns-gossip.json`. */
const CHANNELS_WITH_VECTORS = ['digests', 'pair', 'nameserver'];

/** Decodes a record with the decoder that its subscriber registers. */
function decodeAsSubscriber(content: Uint8Array, type: number): unknown {
  let decoded: unknown;
  const records = fake<RecordPubSub>({});
  records.subscribe = (recordType, { decode }) => {
    if (recordType === type) decoded = decode(content, fake({}));
  };
  new PeerPresenceTracker(fake({ records, localPeer: LOCAL_PEER, nowMs: () => 0 }));
  new TopologyVersionLimits(fake({ records }));
  new RttExchange(records, 0);
  return decoded;
}

const RECORDS: Record<
  keyof typeof HOST_RECORD_TYPE,
  (content: Uint8Array, type: number) => unknown
> = {
  names: (content) => decodeDnsNameEntries(content, LOCAL_PEER),
  groups: decodeMulticastSubscriptions,
  facts: decodeRouterInfo,
  // Only the browser decodes these steps.
  roundTrips: (content, type) => [decodeAsSubscriber(content, type), RTT_ENCODING],
  linkCosts: decodeLinkCosts,
  endpoints: (content) => readNatCandidates(new ByteReader(content)),
  ruleFault: decodeRuleFault,
  routes: decodeRouteRecord,
  exitNode: decodeExitRecord,
  podPorts: decodePodPortsRecord,
  ruleNames: decodeRuleNameNotices,
  verdicts: decodeVerdicts,
  host: decodeAsSubscriber,
  absent: decodeAsSubscriber,
  containers: decodeContainerSummaries,
  rollCall: decodeAsSubscriber,
  dockerNetworks: decodeNetworkRecord,
  projects: decodeProjectCopies,
  versionLimit: decodeAsSubscriber,
};

type Note = (effect: string) => (...values: unknown[]) => boolean;

/** Delivers messages to the channel that `start` registers, and returns their effects. */
function replay(messages: GossipMessage[], start: (mesh: Mesh, note: Note) => void): unknown {
  const effects: unknown[] = [];
  const note: Note =
    (effect) =>
    (...values) =>
      effects.push(asJson([effect, ...values])) > 0;
  const channels = new Map<string, PartialGossipChannel>();
  const registerChannel = (channel: PartialGossipChannel) => {
    channels.set(channel.name, channel);
    return { unicast: note('send') };
  };
  start(fake({ registerChannel, probeLink: note('probe') }), note);
  for (const { channel, kind, payload, source } of messages) {
    if (kind === 'unicast') channels.get(channel)?.onGossipUnicast?.(payload, source, 0);
    else channels.get(channel)?.onGossipBroadcast?.(payload, source, 0);
  }
  return effects;
}

/** Prepares a hole punching attempt to the next peer name. */
function startDirectLink(mesh: Mesh, note: Note): void {
  const candidates = [{ ip: parseIp('192.0.2.1'), port: 6783, isObserved: true }];
  const manager = new HolePunchManager(
    fake({
      streams: {
        connIdOf: () => undefined,
        addPeer: () => true,
        sendHello: note('hello'),
        handleDatagram: note('reset'),
      },
      localCandidates: () => candidates,
      wantsStream: () => true,
      endpoints: { usable: () => candidates },
      countEvent: () => {},
    }),
  );
  manager.sender = mesh.registerChannel(manager);
  const path = { localCandidates: candidates, remoteCandidates: candidates, roundTripMs: null };
  manager.handlePairKey({ peer: (LOCAL_PEER + 1) as PeerName, ...path }, 0);
}

/** Starts an issuer that answers a forwarded join with its first byte, and closes the stream. */
function startIssuer(mesh: Mesh, note: Note): void {
  new JoinForwarder(
    mesh,
    (client) => ({
      handleBytes: (bytes) => {
        note('request')(client.remoteAddr, bytes.length);
        client.write(bytes.subarray(0, 1));
        client.close();
      },
      handleClosed: () => {},
    }),
    fake({}),
  );
}

/** Starts a founder that is ready to hand its network over to any admin. */
function startFounder(mesh: Mesh, note: Note): void {
  const sign = (label: string, signed: Uint8Array): Uint8Array => {
    note('sign')(label, signed);
    return new Uint8Array(64);
  };
  const store = { records: new Map([['00'.repeat(16), fake<TrustRecord>({})]]) };
  new HandOverService(
    fake({
      ...{ mesh, env: testEnv(), facts: { ownGrants: { value: [] } }, isReady: () => true },
      members: {
        isAdmin: true,
        hasAdminCertificate: () => true,
        setPolicies: () => {},
        store,
        hostKey: { sign },
      },
      joinTokens: { isSuccessor: () => true },
    }),
  );
}

const CHANNELS: Record<string, (messages: GossipMessage[]) => unknown> = {
  topology: (all) => all.map(({ payload }) => decodeCompactTopology(payload)),
  members: (all) =>
    all.flatMap(({ payload }) => decodeTrustRecordList(payload).map(({ entries }) => entries)),
  records: (all) => all.map(({ payload }) => decodeSignedRecords(payload)),
  IPallocation: (all) =>
    all.map(({ kind, payload }) =>
      kind === 'unicast' ? decodeIpamUnicast(payload) : decodeIpamState(payload),
    ),
  'peer-names': (all) => all.map(({ payload }) => decodePeerNameMessage(payload)),
  liveness: (all) =>
    replay(all, (mesh) => new PeerLivenessChecker(mesh, fake({}), fake({ nowMs: () => 0 }))),
  delivery: (all) => all.map(({ payload }) => decodeCheckMessage(payload)),
  publications: (all) => all.map(({ payload }) => decodePublicationMessage(payload)),
  confirmations: (all) => all.map(({ payload }) => decodeConfirmationMessage(payload)),
  survey: (all) => all.map(({ payload }) => decodeSurveyMessage(payload)),
  join: (all) => replay(all, startIssuer),
  'hand-over': (all) => replay(all, startFounder),
  direct: (all) => replay(all, startDirectLink),
};

/** The payloads of the other control messages are empty, a flag, or in `protocol-3.json`. */
const CONTROL_MESSAGES: Record<string, (payload: Uint8Array) => unknown> = {
  overlayControl: decodeOverlayControl,
  members: decodeMembershipMessage,
};

/** Returns the meaning of messages that each start with their tag or record type. */
function interpret(kind: string, messages: Uint8Array[]): unknown {
  const [layer, name = ''] = kind.split(' ');
  if (layer === 'channel') {
    const gossip = messages.map((bytes) => decodeGossip(bytes[0] as number, bytes.subarray(1)));
    for (const { channel } of gossip) assert.equal(channel, name);
    return { sentAs: gossip.map((message) => message.kind), content: CHANNELS[name]?.(gossip) };
  }
  return messages.map((bytes) => {
    if (layer === 'record') {
      const type = name as keyof typeof HOST_RECORD_TYPE;
      assert.equal(bytes[0], HOST_RECORD_TYPE[type]);
      return RECORDS[type](bytes.subarray(1), HOST_RECORD_TYPE[type]);
    }
    assert.equal(bytes[0], CONTROL_TAG[name as keyof typeof CONTROL_TAG]);
    return CONTROL_MESSAGES[name]?.(bytes.subarray(1)) ?? null;
  });
}

/** Searches the sources for the names of gossip channels, which have no central list. */
function listChannels(): string[] {
  const prefix = /_CHANNEL(?:_NAME)? =|Channel[\w, (]*\{\s*(?:name:|readonly name =)|\bchannel:/;
  const declaration = new RegExp(`(?:${prefix.source}) '([\\w-]+)'`, 'g');
  return ['dns', 'features', 'host', 'ipam', 'mesh', 'router', 'workloads'].flatMap((directory) =>
    readdirSync(join(projectRoot, directory), { recursive: true, encoding: 'utf8' })
      .filter((file) => file.endsWith('.ts'))
      .flatMap((file) => [
        ...readFileSync(join(projectRoot, directory, file), 'utf8').matchAll(declaration),
      ])
      .map(([, name]) => name as string),
  );
}

test('every control message, gossip channel and record type has a fixture', () => {
  assert.deepEqual(
    new Set(listChannels()),
    new Set([...Object.keys(CHANNELS), ...CHANNELS_WITH_VECTORS]),
  );
  // The fixtures of the channels cover the gossip tags, and the session vectors cover the others.
  const covered: number[] = [
    ...Object.values(GOSSIP_TAGS),
    CONTROL_TAG.heartbeat,
    CONTROL_TAG.rekey,
  ];
  const kinds = [
    ...Object.entries(CONTROL_TAG).flatMap(([name, tag]) =>
      covered.includes(tag) ? [] : `control ${name}`,
    ),
    ...Object.keys(CHANNELS).map((name) => `channel ${name}`),
    ...Object.keys(HOST_RECORD_TYPE).map((name) => `record ${name}`),
  ];
  assert.deepEqual(new Set(fixtures.map(({ kind }) => kind)), new Set(kinds));
});

for (const fixture of fixtures) {
  test(`the released messages of "${fixture.kind}" keep their meaning`, () => {
    const meaning = asJson(
      interpret(
        fixture.kind,
        fixture.messages.map((hex) => Uint8Array.fromHex(hex)),
      ),
    );
    if (fixture.meaning === undefined && process.env['UPDATE_GOLDEN'] !== undefined) {
      fixture.meaning = meaning;
      const lines = fixtures.map((each) => JSON.stringify(each));
      writeFileSync(join(projectRoot, 'test/vectors/data', FILE), `[\n${lines.join(',\n')}\n]\n`);
    }
    assertIncludes(meaning, fixture.meaning);
  });
}
