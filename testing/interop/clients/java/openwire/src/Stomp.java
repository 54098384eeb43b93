import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.Assert.assertEquals;

import java.io.BufferedInputStream;
import java.io.ByteArrayOutputStream;
import java.io.DataInputStream;
import java.io.IOException;
import java.net.Socket;
import java.util.Arrays;
import java.util.Map;
import java.util.TreeMap;

/** Enough of a STOMP 1.2 client to show the exact bytes of a converted message. */
final class Stomp implements AutoCloseable {
  record Frame(Map<String, String> headers, byte[] body) {}

  private final Socket socket = Checks.connect("STOMP");
  private final DataInputStream input = new DataInputStream(new BufferedInputStream(socket.getInputStream()));

  Stomp() throws IOException {
    send("CONNECT\naccept-version:1.2\nhost:localhost", new byte[0]);
    receive("CONNECTED");
  }

  void send(String head, byte[] body) throws IOException {
    socket.getOutputStream().write((head + "\n\n").getBytes(UTF_8));
    socket.getOutputStream().write(Arrays.copyOf(body, body.length + 1));
  }

  Frame receive(String expected) throws IOException {
    String command = "";
    while (command.isEmpty()) {
      command = readLine();
    }
    Map<String, String> headers = new TreeMap<>();
    for (String line = readLine(); !line.isEmpty(); line = readLine()) {
      String[] parts = line.split(":", 2);
      headers.putIfAbsent(parts[0], parts[1]);
    }
    assertEquals(headers.toString(), expected, command);
    return new Frame(headers, readUntil('\0', Integer.parseInt(headers.getOrDefault("content-length", "0"))));
  }

  private String readLine() throws IOException {
    return new String(readUntil('\n', 0), UTF_8);
  }

  private byte[] readUntil(char end, int minLength) throws IOException {
    var bytes = new ByteArrayOutputStream();
    bytes.write(input.readNBytes(minLength));
    for (byte next = input.readByte(); next != end; next = input.readByte()) {
      bytes.write(next);
    }
    return bytes.toByteArray();
  }

  @Override
  public void close() throws IOException {
    socket.close();
  }
}
