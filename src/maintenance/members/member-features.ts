import { idsOf } from '../../core/members/member-list.js';
import type { LocalReplica } from '../../replica/local-replica.js';
import { MEMBER_FEATURES_KEY } from '../../replica/store/meta.js';
import { messageOrRethrow } from './member-ports.js';

/**
 * Remembers which features each member's release supports, as of its last handshake, so that a node
 * can avoid behavior that an older member cannot handle. The features are kept on disk, because a
 * node that restarts during an outage cannot query the members that are down.
 */
export class MemberFeatures {
  #savedFeatures: ReadonlyMap<string, readonly string[]>;

  private constructor(
    private readonly replica: LocalReplica,
    private storedJson: string,
  ) {
    this.#savedFeatures = new Map(JSON.parse(storedJson) as [string, string[]][]);
  }

  static async load(replica: LocalReplica): Promise<MemberFeatures> {
    const storedJson = await replica.loadMeta(MEMBER_FEATURES_KEY);
    return new MemberFeatures(replica, storedJson ? Buffer.from(storedJson).toString() : '[]');
  }

  /**
   * Whether every member supports the feature. A member that this node has never met counts as
   * lacking it.
   */
  allHave(feature: string): boolean {
    return this.#collect().every(([, features]) => features.includes(feature));
  }

  /**
   * Saves the features if they have changed. Call it after each handshake. If the write fails, the
   * next start uses the previous entries.
   */
  save(): void {
    const entries = this.#collect();
    const text = JSON.stringify(entries);
    if (text === this.storedJson) return;
    this.storedJson = text;
    this.#savedFeatures = new Map(entries);
    // `messageOrRethrow` swallows disk errors, and rethrows only bugs.
    this.replica.saveMeta(MEMBER_FEATURES_KEY, Buffer.from(text)).catch(messageOrRethrow);
  }

  /**
   * Returns each member's features: from its last handshake with this process, or else from disk.
   */
  #collect(): [string, readonly string[]][] {
    const { memberList, features } = this.replica;
    // `has` leaves out the listed nodes that no longer take part in the cluster.
    const ids = idsOf(memberList.layout.nodes).filter((id) => memberList.layout.has(id));
    return ids.map((id) => [
      id,
      features.featuresSupportedBy(id) ?? this.#savedFeatures.get(id) ?? [],
    ]);
  }
}
