/** Tries a port as a client would. */
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { connect } from 'node:net';
import { errorCode } from '../../lib/core/errors.js';
import type { Ip } from '../../lib/core/ip.js';
import type { Ports } from './publication.js';

/** A UDP service need not answer, so silence is the best that it can be expected to show. */
export type ProbeResult = 'open' | 'refused' | 'silent';

const TIMEOUTS_MS = { tcp: 2_500, udp: 700 };

/** Opens a TCP connection to the first of the ports, or sends it an empty datagram. */
export async function probePort(host: Ip, { protocol, first: port }: Ports): Promise<ProbeResult> {
  const socket = protocol === 'tcp' ? connect({ host, port }) : createSocket('udp4');
  if ('send' in socket) socket.connect(port, host, () => socket.send('', () => {}));
  const signal = AbortSignal.timeout(TIMEOUTS_MS[protocol]);
  try {
    await once(socket, protocol === 'tcp' ? 'connect' : 'message', { signal });
    return 'open';
  } catch (error) {
    return errorCode(error) === 'ECONNREFUSED' ? 'refused' : 'silent';
  } finally {
    if ('send' in socket) socket.close();
    else socket.destroy();
  }
}
