/**
 * Runs the simulated hosts in a child process. The parent sends the command `join` or `remove` over
 * IPC. The child sends the address for the router to dial once it is listening, `connected` when
 * the router first connects, and `done` after each command.
 *
 *   network-process SIZE ROUTER_NAME ROUTER_IP
 */
import { createServer } from 'node:net';
import { parseNetworkPassword } from '../../lib/core/crypto/network-password.ts';
import { parsePeerName } from '../../lib/core/peer-name.ts';
import { MEMBER_PORT } from './simulated-member.ts';
import { SimulatedNetwork } from './simulated-network.ts';

const [size, router = '', routerIp = ''] = process.argv.slice(2);
const network = new SimulatedNetwork({
  size: Number(size),
  router: parsePeerName(router),
  routerIp,
  password: parseNetworkPassword(Buffer.from(process.env['WEAVE_PASSWORD'] ?? '')),
});
createServer({ noDelay: true }, (socket) => network.accept(socket))
  .once('connection', () => process.send?.('connected'))
  .listen(MEMBER_PORT, '0.0.0.0', () => process.send?.(network.seedAddress));
process.on('message', async (command: 'join' | 'remove') => {
  await network[command]();
  process.send?.('done');
});
process.on('disconnect', () => process.exit());
