// Checks that a backup arrives whole. A replica that shuts down ends the stream without an error, so only the final
// frame proves that. The format is defined in raft/src/backup/format.rs.

const MAGIC = "MUXBKUP\x01";
const SEALED_MAGIC = "MUXBKUP\x02";
const END = 4;
const FRAME_HEAD_BYTES = 5;
const CHECKSUM_BYTES = 4;
const PAYLOAD_BYTES_MAX = 16 << 20;
const DAMAGED = "The data was damaged on its way. Download the backup again.";

const CRC32C_TABLE = Int32Array.from({ length: 256 }, (_, crc) => {
  for (let bit = 0; bit < 8; bit++) crc = crc & 1 ? (crc >>> 1) ^ 0x82f63b78 : crc >>> 1;
  return crc;
});

/** @param {Uint8Array} bytes */
function crc32c(bytes) {
  let crc = -1;
  for (let at = 0; at < bytes.length; at++) crc = (crc >>> 8) ^ (CRC32C_TABLE[(crc ^ (bytes[at] ?? 0)) & 0xff] ?? 0);
  return ~crc >>> 0;
}

/** Checks each frame's checksum, and that the last frame is the final one. It does not decode the frames. */
export class BackupCheck {
  #unchecked = new Uint8Array();
  #hasMagic = false;
  #hasEnded = false;

  /** @param {Uint8Array} chunk The next bytes of the file. */
  add(chunk) {
    let bytes = new Uint8Array(this.#unchecked.length + chunk.length);
    bytes.set(this.#unchecked);
    bytes.set(chunk, this.#unchecked.length);
    if (!this.#hasMagic && bytes.length >= MAGIC.length) {
      if (![MAGIC, SEALED_MAGIC].includes(String.fromCharCode(...bytes.subarray(0, MAGIC.length)))) {
        throw new Error("This page does not know the format of the data. Reload it, or use muxcli.");
      }
      [this.#hasMagic, bytes] = [true, bytes.subarray(MAGIC.length)];
    }
    while (this.#hasMagic && bytes.length >= FRAME_HEAD_BYTES) {
      const frame = new DataView(bytes.buffer, bytes.byteOffset);
      const payloadBytes = frame.getUint32(1, true);
      if (this.#hasEnded || payloadBytes > PAYLOAD_BYTES_MAX) throw new Error(DAMAGED);
      const checksumAt = FRAME_HEAD_BYTES + payloadBytes;
      if (bytes.length < checksumAt + CHECKSUM_BYTES) break;
      if (crc32c(bytes.subarray(0, checksumAt)) !== frame.getUint32(checksumAt, true)) throw new Error(DAMAGED);
      [this.#hasEnded, bytes] = [bytes[0] === END, bytes.subarray(checksumAt + CHECKSUM_BYTES)];
    }
    this.#unchecked = bytes;
  }

  /** Throws unless the bytes so far are a whole backup. */
  finish() {
    if (!this.#hasEnded) throw new Error("The download ended before the backup did. Download it again.");
    if (this.#unchecked.length > 0) throw new Error(DAMAGED);
  }
}
