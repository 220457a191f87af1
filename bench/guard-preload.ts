/**
 * Makes a router treat its neighbour as a worker, with 100 guarded IPv4 and 100 IPv6 ranges. The
 * benchmark's addresses are in one of them. Load this module with `node --import`.
 */
import { MessagePort } from 'node:worker_threads';
import type { DataPlaneCommand } from '../fastdp/io/thread-messages.ts';
import { makeGuardTable } from './guard-table.ts';

// The router is a bundle, so its commands to the data plane thread are the only place to intervene.
const { postMessage } = MessagePort.prototype;
MessagePort.prototype.postMessage = function (message: DataPlaneCommand | undefined, transfer) {
  if (message?.type === 'address-guard') return;
  if (message?.type === 'prepare') {
    const table = makeGuardTable(100, [message.peering.remotePeer]);
    postMessage.call(this, { type: 'address-guard', table });
  }
  Reflect.apply(postMessage, this, [message, transfer]);
};
