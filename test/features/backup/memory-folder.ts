import type { AppendPiece, BackupFolder } from '../../../cli/commands/backup/folder.js';

/** A backup folder in memory. */
export class MemoryFolder implements BackupFolder {
  readonly files = new Map<string, Buffer>();

  async listNames(): Promise<string[]> {
    return [...this.files.keys()];
  }

  async readSize(name: string): Promise<number> {
    return this.get(name).length;
  }

  get(name: string): Buffer {
    return this.files.get(name) as Buffer;
  }

  /** Yields a file in small chunks, so that lines and checksums span several chunks. */
  *read(name: string): Generator<Uint8Array> {
    const bytes = this.get(name);
    for (let at = 0; at < bytes.length; at += 257) yield bytes.subarray(at, at + 257);
  }

  write<T>(name: string, fill: (append: AppendPiece) => Promise<T>): Promise<T> {
    this.files.set(name, Buffer.alloc(0));
    return fill((piece) => void this.files.set(name, Buffer.concat([this.get(name), piece])));
  }

  async rename(from: string, to: string): Promise<void> {
    this.files.set(to, this.get(from)).delete(from);
  }

  async remove(name: string): Promise<void> {
    this.files.delete(name);
  }
}
