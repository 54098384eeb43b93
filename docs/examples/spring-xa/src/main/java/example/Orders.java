package example;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jms.annotation.JmsListener;
import org.springframework.jms.core.JmsTemplate;

/** Turns each order into one row and one message, whichever process crashes. Nothing here is specific to Packhorse. */
@SpringBootApplication
public class Orders {
  private final JdbcTemplate database;
  private final JmsTemplate jms;

  Orders(JdbcTemplate database, JmsTemplate jms) {
    this.database = database;
    this.jms = jms;
  }

  public static void main(String[] arguments) {
    SpringApplication.run(Orders.class, arguments);
  }

  /** With a JTA transaction manager present, Spring Boot runs the receive, the insert and the send in one XA transaction. */
  @JmsListener(destination = "orders")
  void accept(String order) {
    database.update("INSERT INTO orders (item) VALUES (?)", order);
    jms.convertAndSend("shipments", order);
  }
}
