import static org.junit.Assert.assertNotNull;

import ch.qos.logback.classic.Level;
import ch.qos.logback.classic.Logger;
import jakarta.jms.Connection;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Session;
import jakarta.jms.TextMessage;
import java.io.File;
import java.io.IOException;
import java.net.Socket;
import java.net.URI;
import java.util.List;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.slf4j.LoggerFactory;

/** Runs one check against the broker at the addresses in the variables OPENWIRE, AMQP and STOMP. A failure exits with 1. */
public final class Checks {
  static final int TIMEOUT_MS = 120_000;
  static final String OPENWIRE = "tcp://" + System.getenv("OPENWIRE");

  /** The arguments are the name of a check and its parameter. */
  public static void main(String[] arguments) {
    ((Logger) LoggerFactory.getLogger(Logger.ROOT_LOGGER_NAME)).setLevel(Level.OFF);
    try {
      switch (arguments[0]) {
        case "frames" -> ReferenceFrames.print();
        case "conversions" -> Conversions.run();
        case "send" -> Samples.send(session(openWire("")), arguments[1]);
        case "receive" -> Samples.receive(session(openWire("")), arguments[1]);
        case "spring" -> SpringStarter.run("activemq", "artemis.Artemis");
        case "core-spring" -> SpringStarter.run("artemis", "activemq.ActiveMQ");
        case "spring-amqp" -> SpringAmqp.run();
        case "core" -> CoreJms.run();
        case "balanced" -> Balanced.run();
        case "cuts" -> FailoverCuts.run();
        case "drain" -> ClassicDrain.run(new File(arguments[1]));
        case "classic" -> ClassicTests.run(arguments[1]);
        default -> throw new IllegalArgumentException("unknown check " + arguments[0]);
      }
    } catch (Exception | AssertionError | LinkageError failure) {
      failure.printStackTrace();
      System.exit(1);
    }
    System.exit(0);
  }

  static ActiveMQConnectionFactory openWire(String options) {
    var factory = new ActiveMQConnectionFactory(OPENWIRE + options);
    factory.setTrustedPackages(List.of("java.lang"));
    return factory;
  }

  /** Returns a session on a connection of its own, which lasts until the process exits. */
  static Session session(ConnectionFactory factory) throws JMSException {
    Connection connection = factory.createConnection();
    connection.start();
    return connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
  }

  static Message receive(MessageConsumer consumer) throws JMSException {
    Message message = consumer.receive(TIMEOUT_MS);
    assertNotNull("no message for " + consumer, message);
    return message;
  }

  static String receiveText(MessageConsumer consumer) throws JMSException {
    return ((TextMessage) receive(consumer)).getText();
  }

  static Socket connect(String variable) throws IOException {
    URI address = URI.create("tcp://" + System.getenv(variable));
    var socket = new Socket(address.getHost(), address.getPort());
    socket.setSoTimeout(TIMEOUT_MS);
    socket.setTcpNoDelay(true);
    return socket;
  }
}
