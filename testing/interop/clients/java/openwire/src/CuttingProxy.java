import java.io.DataInputStream;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;

/** Forwards OpenWire connections. It cuts one of them after a given frame of the client, before any answer to that frame. */
final class CuttingProxy implements AutoCloseable {
  private final ServerSocket listener = new ServerSocket(0, 0, InetAddress.getByName("127.0.0.1"));
  private final ExecutorService threads = Executors.newCachedThreadPool();
  private final AtomicInteger framesLeft;

  CuttingProxy(int frames) throws IOException {
    framesLeft = new AtomicInteger(frames);
    threads.submit(this::accept);
  }

  String url() {
    return "failover:(tcp://127.0.0.1:" + listener.getLocalPort() + ")?timeout=" + Checks.TIMEOUT_MS;
  }

  boolean hasCut() {
    return framesLeft.get() <= 0;
  }

  private Void accept() throws IOException {
    while (true) {
      Socket client = listener.accept();
      client.setTcpNoDelay(true);
      Socket broker = Checks.connect("OPENWIRE");
      threads.submit(() -> forwardFrames(client, broker));
      threads.submit(() -> {
        try (client) {
          return broker.getInputStream().transferTo(client.getOutputStream());
        }
      });
    }
  }

  private Void forwardFrames(Socket client, Socket broker) throws IOException {
    try (broker) {
      var input = new DataInputStream(client.getInputStream());
      while (true) {
        int size = input.readInt();
        byte[] frame = ByteBuffer.allocate(Integer.BYTES + size).putInt(size).put(input.readNBytes(size)).array();
        if (framesLeft.decrementAndGet() == 0) {
          client.close();
        }
        broker.getOutputStream().write(frame);
      }
    }
  }

  @Override
  public void close() throws IOException {
    listener.close();
    threads.shutdown();
  }
}
