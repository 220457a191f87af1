#!/usr/bin/env node
/**
 * Implements the minimal client of spec/protocol.md section 2. It imports nothing from this
 * project, so it checks the specification as well as the router. It sends an ARP request, prints
 * the MAC address from the reply, and exits.
 *
 *   WEAVE_PASSWORD=weave3-… minimal-client ROUTER_IP SENDER_IP TARGET_IP
 */
import * as crypto from 'node:crypto';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { connect } from 'node:net';
import { ml_kem768 } from '@noble/post-quantum/ml-kem.js';

const PORT = 6783;
const EMPTY = Buffer.alloc(0);
const [routerIp = '', senderIp = '', targetIp = ''] = process.argv.slice(2);

// Section 1 and section 4.5: the encodings.
const cat = (...parts: (Uint8Array | string)[]): Buffer =>
  Buffer.concat(parts.map((part) => Buffer.from(part)));
const hex = (text: string): Buffer => Buffer.from(text.replaceAll(/[ :]/g, ''), 'hex');
const be = (bytes: number, value: number | bigint): Buffer =>
  hex(value.toString(16).padStart(2 * bytes, '0'));
const ip = (text: string): Buffer => Buffer.from(text.split('.').map(Number));
const counted = (bytes: Buffer): Buffer => cat(uint(bytes.length), bytes);
const sha256 = (bytes: Buffer): Buffer => crypto.createHash('sha256').update(bytes).digest();
const hkdf = (hash: string, input: Buffer, salt: Buffer, info: Buffer, length: number): Buffer =>
  Buffer.from(crypto.hkdfSync(hash, input, salt, info, length));

function uint(value: number): Buffer {
  const length = Math.ceil(value.toString(16).length / 2);
  return value < 128 ? be(1, value) : cat(be(1, 256 - length), be(length, value));
}

function keyPair(type: 'ed25519' | 'x25519', seed: Buffer) {
  const key = cat(hex(`302e020100300506032b65${type === 'x25519' ? '6e' : '70'}04220420`), seed);
  const privateKey = crypto.createPrivateKey({ key, format: 'der', type: 'pkcs8' });
  const spki = crypto.createPublicKey(privateKey).export({ format: 'der', type: 'spki' });
  return { privateKey, publicKey: spki.subarray(-32) };
}

function agree({ privateKey }: ReturnType<typeof keyPair>, remote: Buffer): Buffer {
  const key = cat(hex('302a300506032b656e032100'), remote);
  const publicKey = crypto.createPublicKey({ key, format: 'der', type: 'spki' });
  return crypto.diffieHellman({ privateKey, publicKey });
}

/** Seals or opens a message with an AEAD cipher. The 16-byte tag follows the ciphertext. */
function aead(
  cipher: string,
  seals: boolean,
  key: Buffer,
  nonce: Buffer,
  ad: Buffer,
  input: Buffer,
): Buffer {
  const args = [cipher as crypto.CipherGCMTypes, key, nonce, { authTagLength: 16 }] as const;
  if (seals) {
    const sealer = crypto.createCipheriv(...args).setAAD(ad);
    return cat(sealer.update(input), sealer.final(), sealer.getAuthTag());
  }
  const opener = crypto
    .createDecipheriv(...args)
    .setAAD(ad)
    .setAuthTag(input.subarray(-16));
  return cat(opener.update(input.subarray(0, -16)), opener.final());
}

/** Returns a Noise CipherState, as a function that seals or opens the next message. */
function cipherState(key: Buffer): (seals: boolean, ad: Buffer, input: Buffer) => Buffer {
  let counter = 0;
  return (seals, ad, input) => {
    const nonce = cat(be(4, 0), be(8, counter++).reverse());
    return aead('chacha20-poly1305', seals, key, nonce, ad, input);
  };
}

// Step 1: choose an identity, and split the password.
const nameText = '82:00:00:00:00:63';
const name = hex(nameText);
const uid = crypto.randomBytes(8);
const connId = crypto.randomBytes(8);
const seed = crypto.randomBytes(32);
const signingKey = keyPair('ed25519', seed);
const staticSeed = hkdf('sha256', seed, EMPTY, cat('weave-net 3 agreement key'), 32);
const staticKey = keyPair('x25519', staticSeed);
const password = Buffer.from((process.env['WEAVE_PASSWORD'] ?? '').slice(7), 'base64url');
const caKey = keyPair('ed25519', password.subarray(16));

// Step 2: exchange the headers and greetings.
const tcp = connect(PORT, routerIp);
const chunks = tcp[Symbol.asyncIterator]();
let received: Buffer = EMPTY;
async function read(length: number): Promise<Buffer> {
  while (received.length < length) {
    const { done, value } = await chunks.next();
    if (done) throw new Error('the router closed the session');
    received = cat(received, value);
  }
  const bytes = received.subarray(0, length);
  received = received.subarray(length);
  return bytes;
}
const opening = cat('weave', hex('03 03'), crypto.randomBytes(32));
tcp.write(opening);

// Step 3: run the Noise handshake.
let h = sha256(cat('Noise_XXhfs+psk0_25519+MLKEM768_ChaChaPoly_SHA256'));
let ck = h;
let handshakeCipher = cipherState(EMPTY);
function mixHash(bytes: Buffer): void {
  h = sha256(cat(h, bytes));
}
function mixKey(input: Buffer, alsoMixHash = false): void {
  const output = hkdf('sha256', input, ck, EMPTY, alsoMixHash ? 96 : 64);
  ck = output.subarray(0, 32);
  if (alsoMixHash) mixHash(output.subarray(32, 64));
  handshakeCipher = cipherState(output.subarray(-32));
}
function cryptAndHash(seals: boolean, input: Buffer): Buffer {
  const output = handshakeCipher(seals, h, input);
  mixHash(seals ? output : input);
  return output;
}
function mixEphemeral(publicKey: Buffer): Buffer {
  mixHash(publicKey);
  mixKey(publicKey);
  return publicKey;
}
function sendHandshake(...parts: Buffer[]): void {
  tcp.write(cat(be(2, cat(...parts).length), ...parts));
}

mixHash(cat(opening, await read(7 + 32)));
const ephemeral = keyPair('x25519', crypto.randomBytes(32));
const kem = ml_kem768.keygen();
mixKey(hkdf('sha512', password.subarray(0, 16), EMPTY, cat('weave-net 3 session psk'), 32), true);
sendHandshake(
  mixEphemeral(ephemeral.publicKey),
  cryptAndHash(true, cat(kem.publicKey)),
  cryptAndHash(true, hex('00')),
);

const reply = await read((await read(2)).readUInt16BE());
const routerEphemeral = mixEphemeral(reply.subarray(0, 32));
mixKey(agree(ephemeral, routerEphemeral));
mixKey(cat(ml_kem768.decapsulate(cryptAndHash(false, reply.subarray(32, 1136)), kem.secretKey)));
mixKey(agree(ephemeral, cryptAndHash(false, reply.subarray(1136, 1184))));
const introduction = cryptAndHash(false, reply.subarray(1184));
/** Finds one of the router's features. The value must be shorter than 128 bytes. */
function routerFeature(key: string): string {
  const at = introduction.indexOf(counted(cat(key)), 32) + key.length + 2;
  return introduction.toString('utf8', at, at + introduction.readUInt8(at - 1));
}
const routerName = hex(routerFeature('Name'));
const connectionUid = be(8, connId.readBigUInt64BE() ^ BigInt(routerFeature('ConnID')));

const features = Object.entries({
  PeerNameFlavour: 'mac',
  Name: nameText,
  NickName: 'client',
  UID: `${uid.readBigUInt64BE()}`,
  ConnID: `${connId.readBigUInt64BE()}`,
  Overlays: 'sleeve',
  Ciphers: 'aes-256-gcm',
});
const pairs = features.flat().map((text) => counted(cat(text)));
const featureMap = cat(
  counted(hex('ff 81 04 01 02 ff 82 00 01 0c 01 0c 00 00')),
  counted(cat(hex('ff 82 00'), uint(features.length), ...pairs)),
);
const sealedStaticKey = cryptAndHash(true, staticKey.publicKey);
mixKey(agree(staticKey, routerEphemeral));
sendHandshake(sealedStaticKey, cryptAndHash(true, cat(signingKey.publicKey, featureMap)));

const split = hkdf('sha256', EMPTY, ck, EMPTY, 64);
const outbound = cipherState(split.subarray(0, 32));
const inbound = cipherState(split.subarray(32));
function sendControl(message: Buffer): void {
  tcp.write(cat(be(4, message.length + 16), outbound(true, EMPTY, message)));
}

// Step 4: sign a certificate, present it, and wait for the router to accept it.
const hostKey = cat(signingKey.publicKey, staticKey.publicKey);
const certificate = cat(name, hostKey, hex('01'), be(8, 0), name);
const unsigned = cat(caKey.publicKey, hex('00'), name, hex('01 00 55'), certificate);
const signature = crypto.sign(null, cat('weave-net 3 trust record', unsigned), caKey.privateKey);
sendControl(cat(hex('08 00'), caKey.publicKey, hex('00 00 00 00 bf'), unsigned, signature));
sendControl(hex('08 01'));
sendControl(hex('08 02'));
for (;;) {
  const message = inbound(false, EMPTY, await read((await read(4)).readUInt32BE()));
  if (message[0] === 8 && message[1] === 3) throw new Error(`refused with reason ${message[2]}`);
  if (message[0] === 8 && message[1] === 2) break;
}

// Step 5: derive the datagram keys, and find the UDP path.
const sessionKey = hkdf('sha256', cat('weave-net 3 data'), ck, EMPTY, 32);
function cryptDatagram(seals: boolean, counter: Buffer, input: Buffer): Buffer {
  const [sender, receiver] = seals ? [name, routerName] : [routerName, name];
  const info = cat('weave-net data aes-256-gcm 1 key', sender, receiver);
  const keys = hkdf('sha256', sessionKey, connectionUid, info, 36);
  const ad = cat(sender, hex('00 01 57 4e 01'), be(2, input.length - (seals ? 0 : 16)));
  const nonce = cat(keys.subarray(32), counter);
  return aead('aes-256-gcm', seals, keys.subarray(0, 32), nonce, ad, input);
}
const udp = createSocket('udp4');
let datagramCount = 0;
function sendFrame(frame: Buffer): void {
  const counter = be(8, datagramCount++);
  const record = cat(name, routerName, be(2, frame.length), frame);
  udp.send(cat(name, be(2, 1), counter, cryptDatagram(true, counter, record)), PORT, routerIp);
}
const heartbeat = cat(Buffer.alloc(14), connectionUid);
const pathProbe = cat(heartbeat, crypto.randomBytes(4));
const pathReply = cat(pathProbe, hex('00'));
udp.on('message', (datagram) => {
  let records = cryptDatagram(false, datagram.subarray(8, 16), datagram.subarray(16));
  while (records.length > 0) {
    const frame = records.subarray(14, 14 + records.readUInt16BE(12));
    records = records.subarray(14 + frame.length);
    if (frame.length === 26 && frame.indexOf(heartbeat) === 0) sendFrame(cat(frame, hex('00')));
    else if (frame.equals(pathReply)) udp.emit('path-reply');
    else if (frame.subarray(12, 22).equals(hex('0806 0001 0800 06 04 0002'))) {
      udp.emit('arp-reply', frame);
    }
  }
});
async function repeatUntil(event: string, frame: Buffer): Promise<Buffer> {
  const timer = setInterval(sendFrame, 100, frame);
  const [result] = await once(udp, event);
  clearInterval(timer);
  return result;
}
await repeatUntil('path-reply', pathProbe);
sendFrame(heartbeat);

// Step 6: announce the link.
const topology = cat(
  cat(hex('00 01 00'), name, hex('01'), uid, be(2, 6), 'client'),
  cat(hex('01 00'), routerName, hex('0f'), ip(routerIp)),
);
sendControl(
  cat(
    hex('04'),
    counted(cat(hex('0c 00'), counted(cat('topology')))),
    counted(cat(hex('06 00'), uint(name.readUIntBE(0, 6)))),
    counted(cat(hex('0a 00'), counted(topology))),
  ),
);

// Step 7: exchange a frame.
const mac = hex('02:00:00:00:00:63');
const request = cat(
  cat(hex('ff:ff:ff:ff:ff:ff'), mac, hex('0806 0001 0800 06 04 0001')),
  cat(mac, ip(senderIp), be(6, 0), ip(targetIp)),
);
console.log((await repeatUntil('arp-reply', request)).toString('hex', 22, 28));
tcp.destroy();
udp.close();
