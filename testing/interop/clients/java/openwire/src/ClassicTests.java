import static org.junit.Assert.assertEquals;

import java.io.IOException;
import java.net.URI;
import org.apache.activemq.transport.Transport;
import org.apache.activemq.transport.TransportFactory;
import org.apache.activemq.transport.TransportServer;
import org.junit.runner.JUnitCore;
import org.junit.runner.Result;

/** Runs a class of ActiveMQ Classic's own tests, and redirects the {@code vm:} connections that it makes to the broker. */
final class ClassicTests extends TransportFactory {
  static void run(String name) throws ClassNotFoundException {
    registerTransportFactory("vm", new ClassicTests());
    Result result = JUnitCore.runClasses(Class.forName("org.apache.activemq." + name));
    result.getFailures().forEach(failure -> System.err.println(failure.getTestHeader() + ": " + failure.getTrimmedTrace()));
    assertEquals("failed tests", 0, result.getFailureCount());
    System.out.println(result.getRunCount());
  }

  @Override
  public Transport doConnect(URI ignored) throws IOException {
    try {
      return connect(URI.create(Checks.OPENWIRE));
    } catch (Exception error) {
      throw new IOException(error);
    }
  }

  @Override
  public TransportServer doBind(URI location) throws IOException {
    throw new IOException("tests must not serve " + location);
  }
}
