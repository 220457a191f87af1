/**
 * Test peer that connects to a router with the password and sends one message on a gossip channel.
 *
 *   WEAVE_PASSWORD=… node gossip-agent.ts ADDRESS CHANNEL HEX
 */
import { connect } from 'node:net';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { systemRandom } from '../../../lib/sys/random.ts';
import { CONTROL_TAG, encodeGossip } from '../../../mesh/gossip/control-message.ts';
import { Connection } from '../../../mesh/peer/connection.ts';
import { membersOf } from '../members.ts';

const NAME = 0x66 as PeerName;
const STAY_MS = 1_000;

const [host = '', channel = '', hex = ''] = process.argv.slice(2);
const socket = connect({ host, port: 6783 });
const connection = new Connection(
  {
    credentials: membersOf(NAME, encodeUtf8(process.env['WEAVE_PASSWORD'] ?? '')),
    identity: { name: NAME, nickname: 'agent', uid: 1n, shortId: null },
    connId: 1,
    outbound: true,
    minVersion: 2,
    maxVersion: 2,
    remoteAddr: `${host}:6783`,
    localAddr: '',
    trustsRemote: false,
    transportNames: ['sleeve'],
    ciphers: ['nacl'],
    extraFeatures: {},
  },
  { random: systemRandom },
);

function act(): void {
  for (let next = connection.pollAction(); next !== null; next = connection.pollAction()) {
    if (next.type === 'write') socket.write(next.bytes);
    if (next.type !== 'introduced') continue;
    connection.admit(0);
    connection.send(
      CONTROL_TAG.gossip,
      encodeGossip({ channel, source: NAME, payload: Uint8Array.fromHex(hex) }),
    );
    setTimeout(() => socket.end(), STAY_MS);
  }
}

socket.on('data', (bytes: Buffer) => {
  connection.handleBytes(bytes, 0);
  act();
});
connection.start(0);
act();
