/**
 * A gossip channel for simulations. Its state is a grow-only set of words, and it records the
 * broadcasts and unicasts that it receives.
 */
import { decodeUtf8, encodeUtf8 } from '../../../lib/core/bytes.ts';
import { DecodeError } from '../../../lib/core/errors.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { GossipChannel, GossipData } from '../../../mesh/gossip/gossip-channel.ts';

export class WordSetGossip implements GossipData {
  readonly words: ReadonlySet<string>;

  constructor(words: Iterable<string>) {
    this.words = new Set(words);
  }

  encode(): readonly Uint8Array[] {
    return [encodeUtf8([...this.words].join(' '))];
  }

  merge(other: GossipData): GossipData {
    return new WordSetGossip([...this.words, ...(other as WordSetGossip).words]);
  }
}

export class SimChannel implements GossipChannel {
  readonly name: string;
  readonly words = new Set<string>();
  /** Number of times that each word was received by broadcast. */
  readonly broadcasts = new Map<string, number>();
  readonly unicasts: { readonly source: PeerName; readonly text: string }[] = [];

  constructor(name: string) {
    this.name = name;
  }

  /**
   * Merges received words and returns the new ones. Throws on the word `poison`, to simulate
   * invalid gossip.
   */
  onGossip(payload: Uint8Array): GossipData | null {
    const news = decode(payload).filter((word) => !this.words.has(word));
    for (const word of news) this.words.add(word);
    return news.length === 0 ? null : new WordSetGossip(news);
  }

  onGossipBroadcast(payload: Uint8Array): GossipData | null {
    const words = decode(payload);
    for (const word of words) {
      this.words.add(word);
      this.broadcasts.set(word, (this.broadcasts.get(word) ?? 0) + 1);
    }
    return new WordSetGossip(words);
  }

  onGossipUnicast(payload: Uint8Array, source: PeerName): void {
    this.unicasts.push({ source, text: decodeUtf8(payload) });
  }

  completeState(): GossipData | null {
    return this.words.size === 0 ? null : new WordSetGossip(this.words);
  }
}

function decode(payload: Uint8Array): string[] {
  const words = decodeUtf8(payload).split(' ');
  if (words.includes('poison')) throw new DecodeError('poison', 'seeded by different peers');
  return words;
}
